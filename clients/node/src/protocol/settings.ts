// The settings of a lock, and the times that follow from them. All times are in ms.

/** Clocks run at different rates, so a lease is counted as shorter by this part and this time. */
const DRIFT_FACTOR = 0.01;
const DRIFT_MS = 2;

/** The longest pause before another try: a part of the ttl, within these bounds. */
const PAUSE_FACTOR = 0.1;
const PAUSE_FLOOR_MS = 10;
const PAUSE_CEILING_MS = 1000;

/** The shortest lease of which the drift leaves anything. */
export const TTL_MIN = DRIFT_MS + 1;
/** The longest lease or wait that a server accepts: 365 days. */
export const TIME_MAX = 31_536_000_000;
export const FIRST_PAUSE_MS = 1;

export type Mode = 'exclusive' | 'shared' | { readonly limit: number };

export interface Settings {
  /** How many servers there are. The protocol knows each by its index. */
  readonly servers: number;
  readonly ttl: number;
  readonly mode: Mode;
}

export function isSameMode(one: Mode, other: Mode): boolean {
  return typeof one === 'object' && typeof other === 'object' ? one.limit === other.limit : one === other;
}

export function majorityOf(servers: number): number {
  return Math.floor(servers / 2) + 1;
}

/** When a lease that was asked for at `sentAt` may have expired. */
export function leaseEnd(sentAt: number, ttl: number): number {
  return sentAt + ttl * (1 - DRIFT_FACTOR) - DRIFT_MS;
}

export function longestPause(ttl: number): number {
  return Math.min(Math.max(ttl * PAUSE_FACTOR, PAUSE_FLOOR_MS), PAUSE_CEILING_MS);
}

/** A value for each server. */
export function perServer<T>(servers: number, valueAt: (server: number) => T): T[] {
  if (servers === 1) return [valueAt(0)];
  const values = [];
  for (let server = 0; server < servers; server++) values.push(valueAt(server));
  return values;
}

export function count<T>(items: readonly T[], matches: (item: T) => boolean): number {
  let found = 0;
  for (const item of items) if (matches(item)) found++;
  return found;
}
