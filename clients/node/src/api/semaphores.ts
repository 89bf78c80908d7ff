// How a semaphore's waiters ask together, after a grant that has shown free slots.
//
// They ask without waiting, so they pass nobody in the server's queue. Unlike readers, they keep their slots only in
// order. If later waiters could take all slots, an application that uses their results in order would deadlock.
import type { Grant } from '../protocol/round.js';
import type { Mode } from '../protocol/settings.js';
import { spareRequests } from './bursts.js';

interface Queued {
  readonly mode: Mode;
  /** Makes one non-blocking acquire. Resolves when that has a result, or the waiter is cancelled. */
  tryForSlot(): Promise<void>;
  /** Acts on that result, and returns whether the waiter has left the queue. Without `mayKeep`, a grant is released. */
  settle(mayKeep: boolean): boolean;
}

/** Those at the front of the queue that have this `mode`, and for which there was room at the `grant`. */
export function withRoom<T extends Queued>(mode: Mode, grant: Grant, queue: Iterable<T>): T[] {
  const [ballot] = grant.ballots;
  if (typeof mode !== 'object' || ballot?.kind !== 'granted') return [];
  const room = Math.min(ballot.freeSlots ?? 0, spareRequests());
  const waiters: T[] = [];
  for (const waiter of queue) {
    if (waiters.length === room || typeof waiter.mode !== 'object' || waiter.mode.limit !== mode.limit) break;
    waiters.push(waiter);
  }
  return waiters;
}

/** Lets them all ask. Once one of them has to go on waiting, so do all later ones. */
export async function admitInOrder(waiters: readonly Queued[]): Promise<void> {
  const tries = waiters.map((waiter) => waiter.tryForSlot());
  let mayKeep = true;
  for (const [position, waiter] of waiters.entries()) {
    await tries[position];
    if (!waiter.settle(mayKeep)) mayKeep = false;
  }
}
