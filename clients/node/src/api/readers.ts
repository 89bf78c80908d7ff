// Which waiters of a local queue ask together after a reader has been granted.
//
// They ask without waiting, and say how long they have waited here. The server lets them pass only later waiters.
import type { Mode } from '../protocol/settings.js';
import { spareRequests } from './bursts.js';

/** A writer may be next after the first waiter. One request finds that out. */
export const AFTER_FIRST = 1;
/** A grant without waiting shows that others may fit too. This also bounds the refusals that one grant can cause. */
export const AFTER_INVITED = 8;
/** Only this many positions are looked at, so that a grant costs the same in a queue of any length. */
const WINDOW = 256;

interface Queued {
  readonly mode: Mode;
  readonly isAsking: boolean;
}

/** Up to `most` of the waiters `behind` the `first` one, after a grant in `mode`. None passes another mode. */
export function invited<T extends Queued>(mode: Mode, first: T | undefined, behind: Iterable<T>, most: number): T[] {
  if (mode !== 'shared' || (first && first.mode !== mode)) return [];
  const room = Math.min(most, spareRequests());
  let positions = WINDOW;
  const waiters: T[] = [];
  for (const waiter of behind) {
    if (positions-- <= 0 || waiters.length === room || waiter.mode !== mode) break;
    if (!waiter.isAsking) waiters.push(waiter);
  }
  return waiters;
}
