import type { Redis } from '../transport/server.js';
import { advance, type FenceOptions } from './advance.js';
import type { LockLost } from './errors.js';
import { guardOfLocks, unlessDetached, Writer } from './fence.js';
import type { Guard } from './guard.js';
import { Lock } from './lock.js';
import type { Observation } from './observer.js';
import { checkOptions } from './options.js';
import type { Renewal } from './renewal.js';
import { fenceSql, type SqlClient } from './sql.js';

/**
 * Several locks that you have acquired together. The group's fenced commands check every token.
 *
 * If any of the locks is lost, the whole group is lost, and its commands reject with `LockLost` or `Fenced`.
 */
export class LockGroup extends Writer {
  /** The individual locks, sorted by name. */
  readonly locks: readonly Lock[];
  readonly #renewals: readonly Renewal[];
  readonly #observation: Observation | undefined;
  readonly #lost = new AbortController();

  /** @internal */
  constructor(renewals: readonly Renewal[], observation?: Observation) {
    super(() => this.#unlessLost(guardOfLocks(renewals)));
    this.locks = renewals.map((renewal) => new Lock(renewal, observation));
    this.#renewals = renewals;
    this.#observation = observation;
    for (const renewal of renewals) renewal.onLoss = (reason) => this.#lose(reason);
    this.#notice();
  }

  /** A signal that is aborted with a `LockLost` error when any of the locks is lost. */
  get signal(): AbortSignal {
    this.#notice();
    return this.#lost.signal;
  }

  /**
   * Protects data on another Redis server, by recording the token of each lock in the group there.
   *
   * Read and write through the returned object, whose commands are rejected if any token is stale. See
   * {@link Lock.fence} for the errors.
   */
  async fence(redis: Redis, options: Omit<FenceOptions, 'name'> = {}): Promise<Writer> {
    checkOptions(options, ['expiry']);
    const guard = await advance(redis, this.#renewals, { expiry: options.expiry });
    return new Writer(unlessDetached(this.#renewals, guard));
  }

  /**
   * Protects the current PostgreSQL transaction against earlier holders of any of the locks.
   *
   * Call this after `BEGIN` and before any read, and roll back if it rejects. See {@link Lock.fenceSql} for the errors.
   */
  fenceSql(client: SqlClient): Promise<void> {
    return fenceSql(client, this.#renewals);
  }

  /**
   * Renews all of the locks now. Resolves to `true` only if every renewal was confirmed.
   *
   * @param ttl - A new TTL in milliseconds, for this and all later renewals. Defaults to the current TTL.
   */
  async extend(ttl?: number): Promise<boolean> {
    return (await Promise.all(this.locks.map((lock) => lock.extend(ttl)))).every(Boolean);
  }

  /**
   * Releases all of the locks.
   *
   * @throws `LockLost` if any of them had already been lost. Your work may still have taken effect.
   * @throws `NoQuorum` if `holdAtLeast` reaches past the lease, and the servers did not confirm it.
   */
  release(): Promise<void> {
    return this.#observation?.giveUp(() => this.#release()) ?? this.#release();
  }

  /** Calls {@link LockGroup.release} at the end of an `await using` block. */
  [Symbol.asyncDispose](): Promise<void> {
    return this.release();
  }

  async #release(): Promise<void> {
    const releases = await Promise.allSettled(this.#renewals.map((renewal) => renewal.release()));
    this.signal.throwIfAborted();
    for (const release of releases) if (release.status === 'rejected') throw release.reason;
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
