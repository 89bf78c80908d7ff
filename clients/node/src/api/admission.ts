// How the readers of a local queue, or a semaphore's waiters, ask together.
//
// They ask without waiting, and keep their grants only in order. Otherwise an application that uses their results in
// order could deadlock: a later reader holds the lock, a writer waits for it, and an earlier reader waits for the writer.
import type { Grant } from '../protocol/round.js';
import { isSameMode, type Mode } from '../protocol/settings.js';
import { spareRequests } from './bursts.js';

/** A writer may be next after a reader that has waited. So few readers ask at first. */
const FIRST_READERS = 2;
/** Grants without waiting show that more readers may fit. This also bounds the refusals that one grant can cause. */
const READERS_FACTOR = 8;

interface Queued {
  readonly mode: Mode;
  readonly isAsking: boolean;
  /** Makes one non-blocking acquire. Resolves when that has a result, or the waiter is cancelled. */
  tryForSlot(): Promise<void>;
  /** Acts on that result. True if the waiter has the lock or was cancelled. Without `mayKeep`, a grant is released. */
  settle(mayKeep: boolean): boolean;
}

/** How many waiters may fit after the grant of a queue's first waiter. */
export function roomAfter(mode: Mode, { ballots: [ballot] }: Grant): number {
  if (mode === 'shared') return FIRST_READERS;
  return ballot?.kind === 'granted' ? (ballot.freeSlots ?? 0) : 0;
}

/** Up to `most` waiters from the front of the queue. None passes another mode. */
export function frontOf<T extends Queued>(queue: Iterable<T>, mode: Mode, most: number): T[] {
  const room = Math.min(most, spareRequests());
  const waiters: T[] = [];
  for (const waiter of queue) {
    if (waiters.length === room || !isSameMode(waiter.mode, mode)) break;
    waiters.push(waiter);
  }
  return waiters;
}

export class Admission {
  readonly #mode: Mode;
  readonly #onEnd: (admission: Admission) => void;
  /** The waiters that are not settled yet, in order. */
  readonly #trying = new Set<Queued>();
  #asked = 0;
  /** Once one waiter is refused, no later one keeps its grant. */
  isRefused = false;

  constructor(mode: Mode, onEnd: (admission: Admission) => void) {
    this.#mode = mode;
    this.#onEnd = onEnd;
  }

  /** How many waiters may fit after these. Only the grant of a first waiter shows a semaphore's room. */
  get room(): number {
    return this.#mode === 'shared' && !this.isRefused ? this.#asked * READERS_FACTOR : 0;
  }

  accepts({ mode }: Queued): boolean {
    return !this.isRefused && isSameMode(mode, this.#mode) && spareRequests() > 0;
  }

  add(waiter: Queued): void {
    this.#asked++;
    this.#trying.add(waiter);
    void waiter.tryForSlot().then(() => this.#trying.has(waiter) && this.#settle());
  }

  #settle(): void {
    for (const waiter of this.#trying) {
      if (waiter.isAsking) return;
      this.#trying.delete(waiter);
      if (!waiter.settle(!this.isRefused)) this.isRefused = true;
    }
    this.#onEnd(this);
  }
}
