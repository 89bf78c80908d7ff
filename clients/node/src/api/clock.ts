import { clearTimeout, performance, setImmediate, setTimeout } from '../builtins.js';

/** Node.js fires a longer timer at once. */
const TIMER_MAX_MS = 2 ** 31 - 1;
const BATCH_MS = 10;

/** Milliseconds on a monotonic clock. */
export function now(): number {
  return performance.now();
}

/** A timer that is cheap to set. It rings after the event loop has read the answers that have arrived. */
export class Alarm {
  /** Most alarms are cleared within a moment. So they get a timer only if they are still set when this batch is due. */
  static #batch?: { readonly due: number; readonly alarms: Alarm[] };

  readonly #ring: () => void;
  #due?: number;
  #keepsAlive = true;
  /** When its batch or its timer is due. */
  #wakesAt?: number;
  #timer?: NodeJS.Timeout;

  constructor(ring: () => void) {
    this.#ring = ring;
  }

  /** `keepsAlive`: whether the process must go on until then. */
  set(due: number, keepsAlive = true): void {
    this.#due = due;
    this.#keepsAlive = keepsAlive;
    this.#wakesAt ??= Alarm.#addToBatch(this);
    if (due < this.#wakesAt) this.#startTimer();
    else if (keepsAlive) this.#timer?.ref();
    else this.#timer?.unref();
  }

  clear(): void {
    if (this.#timer) clearTimeout(this.#timer);
    this.#timer = undefined;
    this.#wakesAt = undefined;
    this.#due = undefined;
  }

  /** Returns when the batch is due. */
  static #addToBatch(alarm: Alarm): number {
    if (!Alarm.#batch) {
      const alarms: Alarm[] = [];
      Alarm.#batch = { due: now() + BATCH_MS, alarms };
      setTimeout(() => {
        Alarm.#batch = undefined;
        for (const each of alarms) if (!each.#timer) each.#startTimer();
      }, BATCH_MS);
    }
    Alarm.#batch.alarms.push(alarm);
    return Alarm.#batch.due;
  }

  #startTimer(): void {
    if (this.#due === undefined) return;
    clearTimeout(this.#timer);
    const ms = Math.min(Math.max(Math.ceil(this.#due - now()), 1), TIMER_MAX_MS);
    this.#timer = setTimeout(() => setImmediate(() => this.#wake()), ms);
    this.#wakesAt = this.#due;
    if (!this.#keepsAlive) this.#timer.unref();
  }

  #wake(): void {
    if (this.#due === undefined || now() < this.#due) {
      this.#startTimer();
    } else {
      this.clear();
      this.#ring();
    }
  }
}
