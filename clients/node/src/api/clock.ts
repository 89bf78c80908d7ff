// Imported, not global: a test framework's fake timers must not stop renewals.
import { performance } from 'node:perf_hooks';
import { clearTimeout, setImmediate, setTimeout } from 'node:timers';

/** Node.js fires a longer timer at once. */
const TIMER_MAX_MS = 2 ** 31 - 1;

/** Milliseconds on a monotonic clock. */
export function now(): number {
  return performance.now();
}

/** A timer that is cheap to postpone. It rings after the event loop has read the answers that have arrived. */
export class Alarm {
  readonly #ring: () => void;
  #due?: number;
  #timer?: NodeJS.Timeout;
  #timerDue = 0;
  #keepsAlive = true;

  constructor(ring: () => void) {
    this.#ring = ring;
  }

  /** `keepsAlive`: whether the process must go on until then. */
  set(due: number, keepsAlive = true): void {
    if (!this.#timer || due < this.#timerDue) {
      clearTimeout(this.#timer);
      this.#timer = setTimeout(this.#onTimer, Math.min(Math.max(Math.ceil(due - now()), 1), TIMER_MAX_MS));
      this.#timerDue = due;
    }
    this.#due = due;
    this.#keepsAlive = keepsAlive;
    if (keepsAlive) this.#timer.ref();
    else this.#timer.unref();
  }

  clear(): void {
    clearTimeout(this.#timer);
    this.#timer = undefined;
    this.#due = undefined;
  }

  readonly #onTimer = (): void => {
    this.#timer = undefined;
    setImmediate(() => {
      if (this.#due === undefined) return;
      if (now() < this.#due) this.set(this.#due, this.#keepsAlive);
      else this.#ring();
    });
  };
}
