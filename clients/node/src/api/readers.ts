// Which waiters of a local queue ask together after a reader, or a waiter of a semaphore, has been granted.
//
// They ask without waiting. The server refuses that if anybody is in its queue, so they pass no writer elsewhere.
import type { Mode } from '../protocol/settings.js';

/** The first waiter's grant may have taken the last slot, or a writer may be next. One request finds that out. */
export const AFTER_FIRST = 1;
/** A grant without waiting shows that nobody is queued. This also bounds the refusals that one grant can cause. */
export const AFTER_INVITED = 8;
/** Only this many positions are looked at, so that a grant costs the same in a queue of any length. */
const WINDOW = 256;
/** The waiter that was granted has one slot of a semaphore, and the first waiter is asking for another. */
const SLOTS_TAKEN = 2;

interface Queued {
  readonly mode: Mode;
  readonly isAsking: boolean;
}

/** Up to `most` of the waiters `behind` the `first` one, after a grant in `mode`. None passes another mode. */
export function invited<T extends Queued>(mode: Mode, first: T | undefined, behind: Iterable<T>, most: number): T[] {
  if (mode === 'exclusive' || (first && !isSame(first.mode, mode))) return [];
  let positions = mode === 'shared' ? WINDOW : Math.min(mode.limit - SLOTS_TAKEN, WINDOW);
  const waiters: T[] = [];
  for (const waiter of behind) {
    if (positions-- <= 0 || waiters.length === most || !isSame(waiter.mode, mode)) break;
    if (!waiter.isAsking) waiters.push(waiter);
  }
  return waiters;
}

function isSame(one: Mode, other: Mode): boolean {
  return typeof one === 'object' && typeof other === 'object' ? one.limit === other.limit : one === other;
}
