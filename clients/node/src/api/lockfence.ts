import { Quorum } from '../transport/quorum.js';
import type { Redis } from '../transport/server.js';
import { acquire, acquireAll } from './acquire.js';
import { parse } from './detached.js';
import { quoted } from './errors.js';
import { LockGroup } from './group.js';
import { holdingOf, type LockInfo } from './info.js';
import { Lock } from './lock.js';
import { Observation, type Observer, type Report, reportTo } from './observer.js';
import {
  checkName,
  checkOptions,
  merged,
  OPTIONS,
  type Options,
  RESUME_OPTIONS,
  type ResumeOptions,
  type Terms,
  termsOf,
} from './options.js';
import { resume } from './resume.js';

/** The default options for all locks of a `Lockfence`. */
export interface Defaults extends Options {
  /** An alias for `holder`. */
  name?: string | undefined;
  /** Receives an event after each wait and each hold, for your traces, metrics and logs. Its errors are ignored. */
  observer?: Observer | undefined;
}

type Work<Held, T> = (held: Held) => T;
type OptionsAndWork<Held, T> = [Work<Held, T>] | [Options, Work<Held, T>];

const NO_OPTIONS: Options = {};

/**
 * Acquires distributed locks with fencing tokens. Create one instance for your application.
 *
 * @example
 * ```ts
 * const locks = new Lockfence(redis);
 * await locks.using('lock:{invoice:42}', { wait: 10_000 }, (lock) => lock.write('{invoice:42}:state', 'charged'));
 * ```
 */
export class Lockfence {
  readonly #quorum: Quorum;
  readonly #defaults: Options;
  readonly #report: Report | undefined;

  /**
   * Sets up locking on the server that a Redis client points to.
   *
   * @param redis - A node-redis or ioredis client for a single server, Sentinel or a cluster. For a quorum, pass an
   *   array with one client for each independent server.
   * @param defaults - Options for all locks, which each call can override, and the `observer`.
   * @throws `TypeError` if the client is not supported, an option is unknown, or the observer is not a function.
   */
  constructor(redis: Redis | Redis[], defaults: Defaults = {}) {
    checkOptions(defaults, [...OPTIONS, 'name', 'observer']);
    this.#report = reportTo(defaults?.observer);
    this.#quorum = Quorum.of([redis].flat());
    this.#defaults = merged<Options>({ holder: defaults?.name }, defaults);
  }

  /**
   * Acquires a lock, runs `work` and releases the lock. Resolves to the result of `work`, or rejects with its error.
   *
   * By default, the wait has no limit and the TTL is 30 seconds. Losing the lock does not interrupt `work`, so pass
   * `lock.signal` to long operations.
   *
   * @throws `LockHeld` if the lock is not granted within `wait`.
   * @throws `NoQuorum` if the server, or too many servers of a quorum, did not answer or refused the request.
   * @throws `LockLost` if the lock was lost before its release. The work may still have taken effect.
   */
  using<T>(name: string, work: Work<Lock, T>): Promise<Awaited<T>>;
  /**
   * Acquires a lock, runs `work` and releases the lock. Resolves to the result of `work`, or rejects with its error.
   *
   * `options` override the constructor's defaults. Losing the lock does not interrupt `work`, so pass `lock.signal` to
   * long operations.
   *
   * @throws `LockHeld` if the lock is not granted within `wait`.
   * @throws `NoQuorum` if the server, or too many servers of a quorum, did not answer or refused the request.
   * @throws `LockLost` if the lock was lost before its release. The work may still have taken effect.
   */
  using<T>(name: string, options: Options, work: Work<Lock, T>): Promise<Awaited<T>>;
  using<T>(name: string, ...rest: OptionsAndWork<Lock, T>): Promise<Awaited<T>> {
    return workUnder((options) => this.acquire(name, options), rest);
  }

  /**
   * Acquires a lock, which you must release in a `finally` block or with `await using`.
   *
   * By default, the wait has no limit, the TTL is 30 seconds, and the lock is renewed until you release it. Locks are
   * not reentrant.
   *
   * @param name - The lock's key. In a cluster, give the lock and its data the same hash tag.
   * @throws `LockHeld` if the lock is not granted within `wait`.
   * @throws `NoQuorum` if the server, or too many servers of a quorum, did not answer or refused the request.
   */
  async acquire(name: string, options: Options = NO_OPTIONS): Promise<Lock> {
    const terms = this.#termsOf(name, options);
    const observation = this.#report && new Observation(this.#report, [name]);
    const acquiring = acquire(this.#quorum, terms);
    return new Lock(await (observation?.wait(acquiring, terms.signal) ?? acquiring), observation);
  }

  /**
   * Acquires all of the named locks, runs `work` and releases them. Resolves to the result of `work`.
   *
   * @throws `LockHeld` or `NoQuorum` if the locks cannot be acquired, as for {@link Lockfence.acquireAll}.
   * @throws `LockLost` if any of the locks was lost. The work may still have taken effect.
   */
  usingAll<T>(names: Iterable<string>, work: Work<LockGroup, T>): Promise<Awaited<T>>;
  /**
   * Acquires all of the named locks with these options, runs `work` and releases them. Resolves to the result of
   * `work`.
   *
   * @throws `LockHeld` or `NoQuorum` if the locks cannot be acquired, as for {@link Lockfence.acquireAll}.
   * @throws `LockLost` if any of the locks was lost. The work may still have taken effect.
   */
  usingAll<T>(names: Iterable<string>, options: Options, work: Work<LockGroup, T>): Promise<Awaited<T>>;
  usingAll<T>(names: Iterable<string>, ...rest: OptionsAndWork<LockGroup, T>): Promise<Awaited<T>> {
    return workUnder((options) => this.acquireAll(names, options), rest);
  }

  /**
   * Acquires either all of the named locks or none. Release the group in a `finally` block or with `await using`.
   *
   * The group waits for its locks in sorted order, so that groups cannot deadlock with each other. Except on a quorum
   * or if `wait` is 0, it asks for free locks in batches.
   *
   * @throws `LockHeld` if the locks are not all granted within `wait`, which limits the total wait.
   * @throws `NoQuorum` if the server, or too many servers of a quorum, did not answer or refused the request.
   * @throws `LockLost` if one lock was lost while the others were being acquired, and no time is left to retry.
   */
  async acquireAll(names: Iterable<string>, options: Options = {}): Promise<LockGroup> {
    const distinct = typeof names === 'object' ? [...new Set(names)] : [];
    distinct.forEach(checkName);
    const [first] = distinct.sort((a, b) => Buffer.compare(Buffer.from(a), Buffer.from(b)));
    if (first === undefined) throw new TypeError('expected a list of at least one name');
    const terms = this.#termsOf(first, options);
    const observation = this.#report && new Observation(this.#report, distinct);
    const acquiring = acquireAll(this.#quorum, distinct, terms);
    return new LockGroup(await (observation?.wait(acquiring, terms.signal) ?? acquiring), observation);
  }

  /**
   * Takes over a lock that another process has detached, keeping its token and TTL. You must release the result.
   *
   * @param detached - The string from {@link Lock.detach}, in any lockfence library. Only the first `resume` of a
   *   string gets the lock.
   * @throws `LockLost` if the lock was already resumed, or if the server no longer has its lease.
   * @throws `NoQuorum` if the server, or too many servers of a quorum, did not answer or refused the request. Retry in
   *   the same process, because the request may have taken effect.
   * @throws `TypeError` if the string is invalid, or does not match this instance's number of servers or `keyPrefix`.
   */
  async resume(detached: string, options: ResumeOptions = {}): Promise<Lock> {
    checkOptions(options, RESUME_OPTIONS);
    const { key, owner, token, servers, ttl, mode, holdAtLeast } = parse(detached);
    const { length } = this.#quorum.servers;
    const { prefix } = this.#quorum.first.driver;
    if (servers !== length) throw new TypeError(`lock ${quoted(key)} was taken on ${servers} server(s), not ${length}`);
    if (!key.startsWith(prefix)) throw new TypeError(`lock ${quoted(key)} lacks this client's keyPrefix`);

    const { renew, minReplicas, maxHold, holder } = merged(this.#defaults, options);
    const name = key.slice(prefix.length);
    const terms = termsOf(name, { ttl, holdAtLeast, renew, minReplicas, maxHold, holder }, servers);
    const observation = this.#report && new Observation(this.#report, [terms.name]);
    const resuming = resume(this.#quorum, { ...terms, mode }, owner, token);
    return new Lock(await (observation?.wait(resuming) ?? resuming), observation);
  }

  /**
   * Looks up who holds a lock. Resolves to `null` if the lock is free.
   *
   * @throws `NoQuorum` if the server, or too many servers of a quorum, did not answer or refused the request.
   */
  async info(name: string): Promise<LockInfo | null> {
    checkName(name);
    return (await holdingOf(this.#quorum, name))?.info ?? null;
  }

  #termsOf(name: string, options: Options): Terms {
    const { length } = this.#quorum.servers;
    if (options === NO_OPTIONS) return termsOf(name, this.#defaults, length);
    checkOptions(options, OPTIONS);
    return termsOf(name, merged(this.#defaults, options), length);
  }
}

async function workUnder<Held extends Lock | LockGroup, T>(
  take: (options?: Options) => Promise<Held>,
  rest: OptionsAndWork<Held, T>,
): Promise<Awaited<T>> {
  const work = rest.length === 1 ? rest[0] : rest[1];
  if (typeof work !== 'function') throw new TypeError('the last argument is the function to run under the lock');
  const held = await take(rest.length === 1 ? undefined : rest[0]);
  let result: Awaited<T>;
  try {
    result = await work(held);
  } catch (error) {
    await held.release().catch(() => {}); // The error of `work` says more.
    throw error;
  }
  await held.release();
  return result;
}
