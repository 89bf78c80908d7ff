// Lets the waiters of one client take turns, when too many of them have open requests.
//
// If thousands sent their requests at once, the event loop would be too busy to read replies and renew locks. Renewals
// and the releases of leases never wait here.
import { setImmediate } from '../builtins.js';
import { background } from '../context.js';
import type { Quorum } from '../transport/quorum.js';

/** Enough to keep the process busy at a distant server, and few enough for a short turn of the event loop. */
const OPEN_MAX = 1024;
/** The rest of a bounded command queue is for the holders and the application. */
const QUEUE_FACTOR = 1 / 4;

const pacers = new WeakMap<Quorum, Pacer>();

export class Pacer {
  readonly #quorum: Quorum;
  /** How many acquires and releases wait for a reply. */
  #open = 0;
  /** The line is two stacks, because `shift` copies a long array. The next turn is the last of `#front`. */
  #front: (() => void)[] = [];
  readonly #back: (() => void)[] = [];
  #isScheduled = false;

  private constructor(quorum: Quorum) {
    this.#quorum = quorum;
  }

  static of(quorum: Quorum): Pacer {
    if (!pacers.has(quorum)) pacers.set(quorum, new Pacer(quorum));
    return pacers.get(quorum) as Pacer;
  }

  get hasLine(): boolean {
    return this.#front.length + this.#back.length > 0;
  }

  /** Whether a waiter must `enqueue` its next step. */
  get isFull(): boolean {
    return this.hasLine || (this.#open > 0 && this.#open >= this.#openMax);
  }

  enqueue(turn: () => void): void {
    this.#back.push(turn);
    this.#schedule();
  }

  onOpened(): void {
    this.#open++;
  }

  onClosed(): void {
    this.#open--;
    this.#schedule();
  }

  get #openMax(): number {
    let most = OPEN_MAX;
    for (const { driver } of this.#quorum.servers)
      most = Math.min(most, (driver.queueMax?.() ?? Number.POSITIVE_INFINITY) * QUEUE_FACTOR);
    return most;
  }

  #schedule(): void {
    if (this.#isScheduled || !this.hasLine) return;
    this.#isScheduled = true;
    background.run(() => setImmediate(() => this.#admit()));
  }

  #admit(): void {
    this.#isScheduled = false;
    for (let room = this.#openMax - this.#open; room > 0 && this.hasLine; room--) {
      if (this.#front.length === 0) this.#front = this.#back.splice(0).reverse();
      this.#front.pop()?.();
    }
    if (this.#open < this.#openMax) this.#schedule();
  }
}
