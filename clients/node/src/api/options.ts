// What users may set, and its checks.
import { hostname } from '../builtins.js';
import type { WaitLimit } from '../protocol/limit.js';
import { type Mode, TIME_MAX, TTL_MIN } from '../protocol/settings.js';
import type { Subject } from '../transport/server.js';
import { warnOnce } from '../warnings.js';
import { now } from './clock.js';
import { quoted } from './errors.js';

/** Options for acquiring and holding a lock. All times are in milliseconds. */
export interface Options {
  /** How long to wait for the lock, in milliseconds. By default there is no limit, and 0 makes a single attempt. */
  wait?: number | undefined;
  /** How long the lock stays held if this process dies or freezes, in milliseconds. Defaults to 30,000. */
  ttl?: number | undefined;
  /** Cancels the wait, which then rejects with the signal's reason. It does not release an acquired lock. */
  signal?: AbortSignal | undefined;
  /** If `true`, acquires a shared (read) lock, which admits other shared holders but no exclusive holder. */
  shared?: boolean | undefined;
  /** Makes the lock a semaphore with up to this many holders. Not available with `shared` or on a quorum. */
  limit?: number | undefined;
  /** If `false`, turns off automatic renewal: the lock expires after `ttl` unless you call `extend()`. */
  renew?: boolean | undefined;
  /**
   * The minimum time that the lock stays held once acquired, in milliseconds, even if you release it sooner. If
   * the process dies before the release, the lock still expires after `ttl`. Defaults to 0.
   */
  holdAtLeast?: number | undefined;
  /**
   * The maximum time to hold the lock, in milliseconds, after which it is released and reported as lost. Use this for
   * work that may hang. By default there is no limit.
   */
  maxHold?: number | undefined;
  /** How many replicas must acknowledge the acquire and each renewal. Defaults to 0. Not available on a quorum. */
  minReplicas?: number | undefined;
  /** The name that other clients see in `info()`. Defaults to `host:pid`. */
  holder?: string | undefined;
}

/** The options for `Lockfence.resume`. `maxHold` counts from when the lock is resumed. */
export type ResumeOptions = Pick<Options, 'renew' | 'minReplicas' | 'maxHold'>;

/** The options for `Lock.detach`. */
export interface DetachOptions {
  /**
   * How long the lease lasts while the lock is detached, in milliseconds. Defaults to the lock's TTL, to which `resume`
   * returns.
   */
  ttl?: number | undefined;
}

/** A lock's name and options, checked and complete. */
export interface Terms extends Subject {
  readonly limit: WaitLimit;
  readonly signal: AbortSignal | undefined;
  readonly renew: boolean;
  readonly holdAtLeast: number;
  readonly maxHold: number;
  /** What comes before the random digits of its owners. */
  readonly ownerPrefix: string;
}

export const RESUME_OPTIONS = ['renew', 'minReplicas', 'maxHold'];
export const OPTIONS = ['wait', 'ttl', 'signal', 'shared', 'limit', 'holdAtLeast', 'holder', ...RESUME_OPTIONS];

const DEFAULT_TTL = 30_000;
const DEFAULT_OWNER_PREFIX = `${hostname()}:${process.pid}/`;
/** An owner has at most 512 bytes, of which a slash and the random digits take 33. */
const HOLDER_BYTES_MAX = 479;

/** White space at an end, or a control character. */
const ODD_NAME = /^\s|\s$|\p{Cc}/u;

export function checkOptions(options: object, known: readonly string[]): void {
  const unknown = unknownOption(options, known);
  if (unknown) throw new TypeError(unknown);
}

/** A message about the first option that is not known. */
export function unknownOption(options: object, known: readonly string[]): string | undefined {
  const isUnknown = (option: string) => !known.includes(option) && Reflect.get(options, option) !== undefined;
  const option = typeof options === 'object' ? Object.keys(options ?? {}).find(isUnknown) : String(options);
  return option === undefined ? undefined : `unknown option ${quoted(option)}: the options are ${known.join(', ')}`;
}

/** An option that is undefined counts as not given. */
export function merged<T extends object>(defaults: T, options: Partial<T> | undefined): T {
  const all = Object.assign({}, defaults); // In V8, adding to a copy from `...` is many times slower.
  for (const option in options) {
    const value = options[option];
    if (value !== undefined) all[option] = value as T[typeof option];
  }
  return all;
}

export function termsOf(name: string, options: Options, servers: number): Terms {
  const { ttl = DEFAULT_TTL, signal, renew = true, holdAtLeast = 0, minReplicas = 0 } = options;
  checkName(name);
  checkFlag('renew', renew);
  checkCount('minReplicas', minReplicas, 0);
  if (minReplicas > 0 && servers > 1) throw new TypeError('minReplicas needs one server, not a quorum');
  return {
    name,
    servers,
    ttl: checkedTime('ttl', ttl, TTL_MIN),
    mode: modeOf(options, servers),
    minReplicas,
    limit: limitOf(options),
    signal,
    renew,
    holdAtLeast: checkedTime('holdAtLeast', holdAtLeast, 0),
    maxHold: maxHoldOf(options),
    ownerPrefix: ownerPrefixOf(options),
  };
}

export function checkName(name: string): void {
  if (typeof name !== 'string') throw new TypeError('the name of a lock is a string');
  if (ODD_NAME.test(name))
    warnOnce(`the lock name ${quoted(name)} has white space at an end, or a control character. It is used as it is`);
}

/** Rounds up to whole ms. */
export function checkedTime(option: string, ms: number, least: number): number {
  if (typeof ms !== 'number') throw new TypeError(`${option} is a number, in ms`);
  if (ms >= least && ms <= TIME_MAX) return Math.ceil(ms);
  throw new RangeError(`${option} is in ms, from ${least} to ${TIME_MAX} (365 days), not ${ms}`);
}

function checkCount(option: string, value: number, least: number): void {
  if (!Number.isSafeInteger(value)) throw new TypeError(`${option} is a whole number`);
  if (value < least) throw new RangeError(`${option} is at least ${least}, not ${value}`);
}

function checkFlag(option: string, value: boolean): void {
  if (typeof value !== 'boolean') throw new TypeError(`${option} is true or false`);
}

function limitOf({ wait }: Options): WaitLimit {
  if (wait === undefined || wait === Number.POSITIVE_INFINITY) return 'forever';
  if (typeof wait !== 'number' || Number.isNaN(wait)) throw new TypeError('wait is a number, in ms');
  return wait > 0 ? { until: now() + wait } : 'none';
}

function maxHoldOf({ maxHold = Number.POSITIVE_INFINITY }: Options): number {
  return maxHold === Number.POSITIVE_INFINITY ? maxHold : checkedTime('maxHold', maxHold, 1);
}

function modeOf({ shared = false, limit }: Options, servers: number): Mode {
  checkFlag('shared', shared);
  if (limit === undefined) return shared ? 'shared' : 'exclusive';
  checkCount('limit', limit, 1);
  if (shared) throw new TypeError('a lock is shared or has a limit, not both');
  if (servers > 1) throw new TypeError('limit needs one server: the majorities of a quorum could admit more holders');
  return { limit };
}

function ownerPrefixOf({ holder }: Options): string {
  if (holder === undefined) return DEFAULT_OWNER_PREFIX;
  if (typeof holder !== 'string') throw new TypeError('holder is a string');
  if (Buffer.byteLength(holder) > HOLDER_BYTES_MAX)
    throw new RangeError(`holder has at most ${HOLDER_BYTES_MAX} bytes`);
  return `${holder}/`;
}
