import { clearTimeout, performance, setImmediate, setTimeout } from '../builtins.js';
import { Context } from '../context.js';
import { TIMER_MAX_MS } from '../protocol/timeout.js';

const BATCH_MS = 100;

/** Milliseconds on a monotonic clock, which includes the time for which the machine was suspended. */
export function now(): number {
  return performance.now();
}

interface Batch {
  readonly due: number;
  readonly alarms: Set<Alarm>;
  /** It keeps the process alive only while there are alarms. */
  readonly timer: NodeJS.Timeout;
}

/** A timer that is cheap to set. It rings after the event loop has read the answers that have arrived. */
export class Alarm {
  /** Most alarms are cleared within a moment. So they get a timer only if they are still set when this batch is due. */
  static #batch?: Batch;

  readonly #ring: () => void;
  readonly #context: Context;
  #due?: number;
  #keepsAlive = true;
  /** When its batch or its timer is due. */
  #wakesAt?: number;
  #timer?: NodeJS.Timeout;

  constructor(ring: () => void, context = new Context()) {
    this.#ring = ring;
    this.#context = context;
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
    const batch = Alarm.#batch;
    if (batch?.alarms.delete(this) && batch.alarms.size === 0) batch.timer.unref();
    if (this.#timer) clearTimeout(this.#timer);
    this.#timer = undefined;
    this.#wakesAt = undefined;
    this.#due = undefined;
  }

  /** Returns when the batch is due. */
  static #addToBatch(alarm: Alarm): number {
    Alarm.#batch ??= { due: now() + BATCH_MS, alarms: new Set(), timer: setTimeout(Alarm.#endBatch, BATCH_MS) };
    const { due, alarms, timer } = Alarm.#batch;
    alarms.add(alarm);
    timer.ref();
    return due;
  }

  static #endBatch(): void {
    const alarms = Alarm.#batch?.alarms ?? [];
    Alarm.#batch = undefined;
    for (const alarm of alarms) if (!alarm.#timer) alarm.#startTimer();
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
      this.#context.run(this.#ring);
    }
  }
}
