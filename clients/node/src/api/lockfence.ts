import { Quorum } from '../transport/quorum.js';
import type { Redis } from '../transport/server.js';
import { acquire, acquireAll, resume } from './acquire.js';
import { parse } from './detached.js';
import { quoted } from './errors.js';
import { LockGroup } from './group.js';
import { holdingOf, type LockInfo } from './info.js';
import { Lock } from './lock.js';
import {
  checkName,
  type Defaults,
  merged,
  OPTIONS,
  type Options,
  RESUME_OPTIONS,
  type ResumeOptions,
  type Terms,
  termsOf,
  warnOfUnknown,
} from './options.js';

type Work<Held, T> = (held: Held) => T;
type OptionsAndWork<Held, T> = [Work<Held, T>] | [Options, Work<Held, T>];

const NO_OPTIONS: Options = {};

export class Lockfence {
  readonly #quorum: Quorum;
  readonly #defaults: Options;

  /** Locks on the server behind `redis`; with clients of several independent servers, on a majority of them. */
  constructor(redis: Redis | Redis[], defaults: Defaults = {}) {
    warnOfUnknown(defaults, [...OPTIONS, 'name']);
    this.#quorum = Quorum.of([redis].flat());
    this.#defaults = merged<Options>({ holder: defaults?.name }, defaults);
  }

  /** Does `work` under a lock. Rejects with LockLost if the lock was lost before the work was done. */
  using<T>(name: string, work: Work<Lock, T>): Promise<Awaited<T>>;
  using<T>(name: string, options: Options, work: Work<Lock, T>): Promise<Awaited<T>>;
  using<T>(name: string, ...rest: OptionsAndWork<Lock, T>): Promise<Awaited<T>> {
    return workUnder((options) => this.acquire(name, options), rest);
  }

  /** Takes a lock, to be released in a `finally` or by `await using`. */
  async acquire(name: string, options: Options = NO_OPTIONS): Promise<Lock> {
    return new Lock(await acquire(this.#quorum, this.#termsOf(name, options)));
  }

  /** As `using`, under all of these locks. */
  usingAll<T>(names: Iterable<string>, work: Work<LockGroup, T>): Promise<Awaited<T>>;
  usingAll<T>(names: Iterable<string>, options: Options, work: Work<LockGroup, T>): Promise<Awaited<T>>;
  usingAll<T>(names: Iterable<string>, ...rest: OptionsAndWork<LockGroup, T>): Promise<Awaited<T>> {
    return workUnder((options) => this.acquireAll(names, options), rest);
  }

  /** Takes all of these locks within one `wait`, or none. All clients take them in one order, so they cannot deadlock. */
  async acquireAll(names: Iterable<string>, options: Options = {}): Promise<LockGroup> {
    const distinct = typeof names === 'object' ? [...new Set(names)] : [];
    distinct.forEach(checkName);
    const [first] = distinct.sort((a, b) => Buffer.compare(Buffer.from(a), Buffer.from(b)));
    if (first === undefined) throw new TypeError('expected a list of at least one name');
    return new LockGroup(await acquireAll(this.#quorum, distinct, this.#termsOf(first, options)));
  }

  /** Takes over a lock from its `detach()`, in any language. Rejects with LockLost if its lease has ended. */
  async resume(detached: string, options: ResumeOptions = {}): Promise<Lock> {
    warnOfUnknown(options, RESUME_OPTIONS);
    const { key, owner, token, servers, ttl, mode, holdAtLeast } = parse(detached);
    const { length } = this.#quorum.servers;
    const { prefix } = this.#quorum.first.driver;
    if (servers !== length) throw new TypeError(`lock ${quoted(key)} was taken on ${servers} server(s), not ${length}`);
    if (!key.startsWith(prefix)) throw new TypeError(`lock ${quoted(key)} lacks this client's keyPrefix`);

    const { renew, minReplicas, maxHold } = merged(this.#defaults, options);
    const terms = termsOf(key.slice(prefix.length), { ttl, holdAtLeast, renew, minReplicas, maxHold }, servers);
    return new Lock(await resume(this.#quorum, { ...terms, mode }, owner, token));
  }

  /** Who holds a lock; null if it is free. */
  async info(name: string): Promise<LockInfo | null> {
    checkName(name);
    return (await holdingOf(this.#quorum, name))?.info ?? null;
  }

  #termsOf(name: string, options: Options): Terms {
    const { length } = this.#quorum.servers;
    if (options === NO_OPTIONS) return termsOf(name, this.#defaults, length);
    warnOfUnknown(options, OPTIONS);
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
