// Tells the application's observer of each wait and each hold.
import { inspect } from '../builtins.js';
import { warn } from '../warnings.js';
import { now } from './clock.js';
import { LockHeld } from './errors.js';
import type { Ending, Renewal } from './renewal.js';

/** The end of a wait for a lock or group, or of a hold. Later releases may add fields. */
export interface LockEvent {
  /** `wait` when an acquire ends, and `hold` when your application has given the lock up. */
  readonly phase: 'wait' | 'hold';
  /** The lock's name, or the names of a group. */
  readonly names: readonly string[];
  /** In milliseconds. A wait includes the time behind other waiters in this process. A hold excludes the release. */
  readonly duration: number;
  /**
   * After a wait: `granted`, `held` (also if the wait timed out), `failed` or `cancelled`. After a hold: `released`,
   * `lost`, `detached`, or `failed` if the server did not confirm the release.
   */
  readonly outcome: 'granted' | 'held' | 'failed' | 'cancelled' | 'released' | 'lost' | 'detached';
  /** The cause, if the outcome is `failed`, `lost` or `cancelled`. */
  readonly error?: unknown;
}

/** Runs synchronously in the caller's async context. A promise that it returns is not awaited. */
export type Observer = (event: LockEvent) => unknown;

/** Passes an event to one client's observer, and never throws. */
export type Report = (event: LockEvent) => void;

export function reportTo(observer: Observer | undefined): Report | undefined {
  if (observer === undefined) return undefined;
  if (typeof observer !== 'function') throw new TypeError('observer is a function');
  let hasWarned = false;
  return async (event) => {
    try {
      await observer(event);
    } catch (error) {
      if (!hasWarned) warn(`the observer failed, and its later errors will not be logged: ${inspect(error)}`);
      hasWarned = true;
    }
  };
}

/** Follows one lock or group, from the call that acquires it until the application gives it up. */
export class Observation {
  readonly #report: Report;
  readonly #names: readonly string[];
  /** When the current phase began. */
  #since = now();
  /** A function, because the redlock drop-in can replace a lock's renewal. Undefined outside the hold. */
  #renewals: (() => readonly Renewal[]) | undefined;
  #loss: Ending | undefined;

  constructor(report: Report, names: readonly string[]) {
    this.#report = report;
    this.#names = Object.freeze([...names]);
  }

  /** Reports how an acquire ends, and passes its result on. */
  async wait<T extends Renewal | Renewal[]>(acquiring: Promise<T>, signal?: AbortSignal): Promise<T> {
    try {
      const granted = await acquiring;
      this.onGrant(() => [granted].flat() as Renewal[]);
      return granted;
    } catch (error) {
      if (signal?.aborted && error === signal.reason) this.#end('wait', { outcome: 'cancelled', error });
      else this.onFailure(error);
      throw error;
    }
  }

  onGrant(renewals: () => readonly Renewal[]): void {
    this.#renewals = renewals;
    this.#end('wait', { outcome: 'granted' });
  }

  /** `error` is what the caller gets, if that wraps the `cause`. */
  onFailure(cause: unknown, error = cause): void {
    const isMisuse = cause instanceof TypeError || cause instanceof RangeError;
    if (cause instanceof LockHeld) this.#end('wait', { outcome: 'held' });
    else if (!isMisuse) this.#end('wait', { outcome: 'failed', error });
  }

  /** For a loss that the renewals do not know of. */
  onLoss(error: Error): void {
    this.#loss ??= { outcome: 'lost', error };
  }

  /** Runs a release or a detach, and reports the hold if that has ended it. */
  async giveUp<T>(action: () => Promise<T>): Promise<T> {
    const askedAt = now();
    try {
      const result = await action();
      this.#endHold(askedAt);
      return result;
    } catch (error) {
      this.#endHold(askedAt, error);
      throw error;
    }
  }

  #endHold(askedAt: number, error?: unknown): void {
    const ending = this.#renewals && (this.#loss ?? endingOf(this.#renewals()));
    if (!ending) return;
    this.#renewals = undefined;
    this.#end('hold', error && ending.error ? { ...ending, error } : ending, askedAt);
  }

  #end(phase: LockEvent['phase'], result: Pick<LockEvent, 'outcome' | 'error'>, time = now()): void {
    const duration = time - this.#since;
    this.#since = time;
    this.#report({ phase, names: this.#names, duration, ...result });
  }
}

/** The worst ending among the locks. Undefined while one of them is still held, unless another is lost. */
function endingOf(renewals: readonly Renewal[]): Ending | undefined {
  const endings = renewals.map((renewal) => renewal.ending);
  const first = (outcome: Ending['outcome']) => endings.find((ending) => ending?.outcome === outcome);
  if (endings.includes(undefined)) return first('lost');
  return first('lost') ?? first('failed') ?? first('detached') ?? { outcome: 'released' };
}
