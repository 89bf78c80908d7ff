import type { Redis } from '../transport/server.js';
import { advance, type FenceOptions } from './advance.js';
import type { LockLost } from './errors.js';
import { guardOfLocks, Writer } from './fence.js';
import type { Guard } from './guard.js';
import { Lock } from './lock.js';
import { warnOfUnknown } from './options.js';
import type { Renewal } from './renewal.js';
import { fenceSql, type SqlClient } from './sql.js';

/** Several locks that you hold. Its writes check all of their tokens. If one lock is lost, all are. */
export class LockGroup extends Writer {
  /** Sorted by name. */
  readonly locks: readonly Lock[];
  readonly #renewals: readonly Renewal[];
  readonly #lost = new AbortController();

  /** @internal */
  constructor(renewals: readonly Renewal[]) {
    super(() => this.#unlessLost(guardOfLocks(renewals)));
    this.locks = renewals.map((renewal) => new Lock(renewal));
    this.#renewals = renewals;
    for (const { signal } of renewals) signal.addEventListener('abort', () => this.#lose(signal.reason));
    this.#notice();
  }

  /** Aborted when one of the locks is lost. The reason is a LockLost. */
  get signal(): AbortSignal {
    this.#notice();
    return this.#lost.signal;
  }

  /** As `Lock.fence`, with a fence for each lock. */
  async fence(redis: Redis, options: Omit<FenceOptions, 'name'> = {}): Promise<Writer> {
    warnOfUnknown(options, ['expiry']);
    const guard = await advance(redis, this.#renewals, { expiry: options.expiry });
    return new Writer(() => guard);
  }

  /** As `Lock.fenceSql`, for each lock. */
  fenceSql(client: SqlClient): Promise<void> {
    return fenceSql(client, this.#renewals);
  }

  /** As `Lock.extend`, for each lock. */
  async extend(ttl?: number): Promise<boolean> {
    return (await Promise.all(this.locks.map((lock) => lock.extend(ttl)))).every(Boolean);
  }

  /** Gives all locks back. Rejects with LockLost if one was lost before. */
  async release(): Promise<void> {
    await Promise.allSettled(this.#renewals.map((renewal) => renewal.release()));
    this.signal.throwIfAborted();
  }

  [Symbol.asyncDispose](): Promise<void> {
    return this.release();
  }

  #unlessLost(guard: Guard): Guard {
    this.signal.throwIfAborted();
    return guard;
  }

  #notice(): void {
    for (const { lost } of this.#renewals) if (lost) this.#lose(lost);
  }

  #lose(reason: LockLost): void {
    if (this.#lost.signal.aborted) return;
    this.#lost.abort(reason);
    for (const renewal of this.#renewals) renewal.forfeit(reason);
  }
}
