import { clearTimeout, performance, setImmediate, setTimeout } from '../builtins.js';
import { Context } from '../context.js';
import { TIMER_MAX_MS } from '../protocol/timeout.js';

const BATCH_MS = 100;

/** Milliseconds on a monotonic clock, which includes the time for which the machine was suspended. */
export function now(): number {
  return performance.now();
}

/** Alarms that share a timer. */
interface Group {
  readonly due: number;
  readonly alarms: Set<Alarm>;
  readonly timer: NodeJS.Timeout;
}

/** Runs `wake` after the event loop has read the answers that have arrived by `due`. */
function startTimer(due: number, wake: () => void): NodeJS.Timeout {
  const ms = Math.min(Math.max(Math.ceil(due - now()), 1), TIMER_MAX_MS);
  return setTimeout(() => setImmediate(wake), ms);
}

/** A timer that is cheap to set. It rings after the event loop has read the answers that have arrived. */
export class Alarm {
  /**
   * Most alarms are cleared within a moment. So they get a timer only if they are still set when this batch is due. It
   * keeps the process alive only while it has alarms.
   */
  static #batch?: Group;
  /** Alarms that need not keep the process alive, by their time. They ring in one tick, so their requests share a write. */
  static readonly #groups = new Map<number, Group>();

  readonly #ring: () => void;
  readonly #context: Context;
  #due?: number;
  #keepsAlive = true;
  /** When its batch, its group or its own timer is due. */
  #wakesAt?: number;
  #timer?: NodeJS.Timeout;
  #group?: Group;

  constructor(ring: () => void, context = new Context()) {
    this.#ring = ring;
    this.#context = context;
  }

  /** `keepsAlive`: whether the process must go on until then. */
  set(due: number, keepsAlive = true): void {
    this.#due = due;
    this.#keepsAlive = keepsAlive;
    this.#wakesAt ??= Alarm.#addToBatch(this);
    if (due < this.#wakesAt || (keepsAlive ? this.#group : this.#timer)) this.#schedule();
  }

  clear(): void {
    const batch = Alarm.#batch;
    if (batch?.alarms.delete(this) && batch.alarms.size === 0) batch.timer.unref();
    this.#unschedule();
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
    for (const alarm of alarms) if (!alarm.#timer && !alarm.#group) alarm.#schedule();
  }

  #schedule(): void {
    const due = this.#due;
    if (due === undefined) return;
    this.#unschedule();
    this.#wakesAt = due;
    if (this.#keepsAlive) {
      this.#timer = startTimer(due, () => this.#wake());
    } else {
      this.#group = Alarm.#groups.get(due) ?? Alarm.#newGroup(due);
      this.#group.alarms.add(this);
    }
  }

  #unschedule(): void {
    const group = this.#group;
    if (this.#timer) clearTimeout(this.#timer);
    this.#timer = this.#group = undefined;
    if (!group?.alarms.delete(this) || group.alarms.size > 0) return;
    clearTimeout(group.timer);
    if (Alarm.#groups.get(group.due) === group) Alarm.#groups.delete(group.due);
  }

  static #newGroup(due: number): Group {
    const group: Group = { due, alarms: new Set(), timer: startTimer(due, () => Alarm.#wakeAll(group)).unref() };
    Alarm.#groups.set(due, group);
    return group;
  }

  static #wakeAll(group: Group): void {
    // A timer can be early. Its alarms then form a new group.
    if (Alarm.#groups.get(group.due) === group) Alarm.#groups.delete(group.due);
    try {
      for (const alarm of group.alarms) alarm.#wake();
    } finally {
      // One lock's exception must not end the renewals of the others.
      for (const alarm of group.alarms) alarm.#schedule();
    }
  }

  #wake(): void {
    if (this.#due === undefined || now() < this.#due) {
      this.#schedule();
    } else {
      this.clear();
      this.#context.run(this.#ring);
    }
  }
}
