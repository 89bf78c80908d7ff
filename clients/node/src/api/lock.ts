import { TTL_MIN } from '../protocol/settings.js';
import type { Redis } from '../transport/server.js';
import { advance, type FenceOptions, fenceNameOf } from './advance.js';
import { Fence, guardOfLocks } from './fence.js';
import { checkedTime, warnOfUnknown } from './options.js';
import type { Renewal } from './renewal.js';
import { fenceSql, type SqlClient } from './sql.js';

/** A lock that you hold. It is renewed until you release it. */
export class Lock extends Fence {
  readonly #renewal: Renewal;

  /** @internal */
  constructor(renewal: Renewal) {
    super(() => guardOfLocks([renewal]), renewal.terms.name, renewal.token);
    this.#renewal = renewal;
  }

  /** Aborted when the lock is lost. The reason is a LockLost. */
  get signal(): AbortSignal {
    return this.#renewal.signal;
  }

  /** For how many ms you hold the lock if no further renewal succeeds; 0 once you no longer do. */
  get remaining(): number {
    return this.#renewal.remaining;
  }

  /**
   * Protects data on another server, with or without the module. It rejects the writes of all earlier holders from now
   * on. A string in place of the options is the fence's name.
   */
  async fence(redis: Redis, options: string | FenceOptions = {}): Promise<Fence> {
    const named: FenceOptions = typeof options === 'string' ? { name: options } : options;
    warnOfUnknown(named, ['name', 'expiry']);
    const guard = await advance(redis, [this.#renewal], named);
    const advanceAgain = () => (this.#renewal.isHeld ? guard.advance() : guard.check());
    return new Fence(() => guard, fenceNameOf(this.#renewal, named.name), this.token, advanceAgain);
  }

  /** Call it after BEGIN and before any read. Rejects with Fenced if a later holder has been in this database. */
  fenceSql(client: SqlClient): Promise<void> {
    return fenceSql(client, [this.#renewal]);
  }

  /** Renews the lock now; with `ttl`, for that many ms from now on. False if it is lost or no majority confirms it. */
  async extend(ttl?: number): Promise<boolean> {
    return this.#renewal.extend(ttl === undefined ? undefined : checkedTime('ttl', ttl, TTL_MIN));
  }

  /**
   * Hands the lock over: another process has one `ttl` to pass the string to `resume`. This process no longer renews or
   * releases the lock. Keep the string secret: anyone who has it can release the lock.
   */
  detach(): Promise<string> {
    return this.#renewal.detach();
  }

  /** Gives the lock back. Rejects with LockLost if it was lost before. */
  release(): Promise<void> {
    return this.#renewal.release();
  }

  [Symbol.asyncDispose](): Promise<void> {
    return this.release();
  }
}
