// How long a client waits for a lock.
import { TIME_MAX } from './settings.js';

export type WaitLimit = 'none' | { readonly until: number } | 'forever';

export function isTimeUp(limit: WaitLimit, now: number): boolean {
  return limit === 'none' || (limit !== 'forever' && limit.until <= now);
}

/** The timeout for a WAIT that is sent now; undefined if there is no limit. */
export function timeoutOf(limit: WaitLimit, now: number): number | undefined {
  return typeof limit === 'object' ? Math.min(Math.max(Math.ceil(limit.until - now), 1), TIME_MAX) : undefined;
}

/** `time`, or the end of the limit if that comes first. */
export function within(limit: WaitLimit, time: number): number {
  return typeof limit === 'object' ? Math.min(time, limit.until) : time;
}
