import { TTL_MIN } from '../protocol/settings.js';
import type { Redis } from '../transport/server.js';
import { advance, type FenceOptions, fenceNameOf } from './advance.js';
import { Fence, guardOfLocks, unlessDetached } from './fence.js';
import type { Observation } from './observer.js';
import { checkedTime, checkOptions, type DetachOptions } from './options.js';
import type { Renewal } from './renewal.js';
import { fenceSql, type SqlClient } from './sql.js';

/**
 * A lock that you have acquired. By default, it is renewed automatically until you release it.
 *
 * Read and write your data with `call`, `write` and `transaction`, so that the server can reject your commands once the
 * lock has a new holder. If the data is on another server, as it always is with a quorum, use `fence` or `fenceSql`.
 */
export class Lock extends Fence {
  readonly #renewal: Renewal;
  readonly #observation: Observation | undefined;
  #released: Promise<void> | undefined;

  /** @internal */
  constructor(renewal: Renewal, observation?: Observation) {
    super(() => guardOfLocks([renewal]), renewal.terms.name, renewal.token);
    this.#renewal = renewal;
    this.#observation = observation;
  }

  /** A signal that is aborted with a `LockLost` error when the lock is lost. A normal release does not abort it. */
  get signal(): AbortSignal {
    return this.#renewal.signal;
  }

  /** The milliseconds until the lock expires unless it is renewed, or 0 if you no longer hold it. */
  get remaining(): number {
    this.#renewal.resumeChecks();
    return this.#renewal.remaining;
  }

  /**
   * Protects data on another Redis server, and resolves to a {@link Fence} to read and write it through.
   *
   * This records the lock's token in a key on that server, which then rejects fenced commands from earlier holders.
   *
   * @param redis - A client for the server that stores your data. It does not need the lockfence module.
   * @param options - The fence's key and expiry. A string is short for `{ name }`.
   * @throws `Fenced` if that server has seen a newer token.
   * @throws `LockLost` if you no longer hold the lock.
   * @throws `TypeError` if this is a shared lock or a semaphore.
   */
  async fence(redis: Redis, options: string | FenceOptions = {}): Promise<Fence> {
    const named: FenceOptions = typeof options === 'string' ? { name: options } : options;
    checkOptions(named, ['name', 'expiry']);
    const guard = unlessDetached([this.#renewal], await advance(redis, [this.#renewal], named));
    const advanceAgain = () => (this.#renewal.isHeld ? guard().advance() : guard().check());
    return new Fence(guard, fenceNameOf(this.#renewal, named.name), this.token, advanceAgain);
  }

  /**
   * Protects the current PostgreSQL transaction against earlier holders of the lock.
   *
   * Call this after `BEGIN` and before any read, and then reload any ORM object that you loaded earlier. Roll back if
   * it rejects. The database needs the table that `createTable` from `lockfence/sql` creates.
   *
   * @param client - The `pg` client or ORM adapter for the transaction that reads and writes your data.
   * @throws `Fenced` if the database has seen a newer token.
   * @throws `LockLost` if you no longer hold the lock.
   * @throws `TypeError` if `client` is a pool, or this is a shared lock or a semaphore.
   */
  fenceSql(client: SqlClient): Promise<void> {
    return fenceSql(client, [this.#renewal]);
  }

  /**
   * Renews the lock now. Call this just before a side effect that cannot be fenced, such as sending an email.
   *
   * @param ttl - A new TTL in milliseconds, for this and all later renewals. Defaults to the current TTL.
   * @returns `true` if the renewal was confirmed, or `false` if you no longer hold the lock or the servers did not
   *   confirm it in time.
   */
  async extend(ttl?: number): Promise<boolean> {
    return this.#renewal.extend(checkedTtl(ttl));
  }

  /**
   * Hands the lock over: renews it one last time, and resolves to a string for `Lockfence.resume`.
   *
   * Another process then has one TTL to resume the lock, or as long as the `ttl` option says. Keep the string secret,
   * because anyone who has it can release the lock. From now on, this object's `release` does nothing, and the fenced
   * commands of this object and of its fences reject with `Fenced`.
   *
   * @throws `LockLost` if you no longer hold the lock.
   * @throws `NoQuorum` if the renewal was not confirmed. The lock was not detached, and may have been lost.
   */
  async detach(options: DetachOptions = {}): Promise<string> {
    checkOptions(options, ['ttl']);
    const ttl = checkedTtl(options?.ttl);
    return this.#observation?.giveUp(() => this.#renewal.detach(ttl)) ?? this.#renewal.detach(ttl);
  }

  /**
   * Releases the lock. Calling this again gives the same result.
   *
   * If the server is unreachable, the release is retried in the background, and that alone is no error.
   *
   * @throws `LockLost` if the lock had already been lost. Your work may still have taken effect.
   * @throws `NoQuorum` if `holdAtLeast` reaches past the lease, and the servers did not confirm it.
   */
  release(): Promise<void> {
    this.#released ??= this.#observation?.giveUp(() => this.#renewal.release());
    return this.#released ?? this.#renewal.release();
  }

  /** Calls {@link Lock.release} at the end of an `await using` block. */
  [Symbol.asyncDispose](): Promise<void> {
    return this.release();
  }
}

function checkedTtl(ttl: number | undefined): number | undefined {
  return ttl === undefined ? undefined : checkedTime('ttl', ttl, TTL_MIN);
}
