// How a wait ends without the lock: which error the caller gets, and whether that needs a warning.
import type { Attempt, Outcome } from '../protocol/attempt.js';
import { now } from './clock.js';
import { type Failures, LockHeld, noQuorum, quoted } from './errors.js';
import { warnOfFailures } from './failures.js';
import { patiently } from './patience.js';
import type { Runner } from './runner.js';

/** How long a failed attempt waits for its release: the program may exit next. */
const RELEASE_MS = 100;
/** A signal that times out sooner than this says nothing about a server that has not answered. */
const SILENCE_MS = 250;

export class Rejection {
  readonly #runner: Runner;
  readonly #warns: boolean;
  readonly #reject: (reason: unknown) => void;
  /** What was known when the wait was cancelled: the servers had failed, or they had not answered yet. */
  #outage: Failures | undefined;
  #silence: Failures | undefined;

  constructor(runner: Runner, warns: boolean, reject: (reason: unknown) => void) {
    this.#runner = runner;
    this.#warns = warns;
    this.#reject = reject;
  }

  /** `first` is the attempt of the local queue's first waiter. `timedOut` is its own, if its signal is a timeout. */
  onCancel(first: Attempt | undefined, timedOut: Attempt | undefined): void {
    this.#outage = first?.outage;
    this.#silence = timedOut?.silenceOf(SILENCE_MS, now());
  }

  end(outcome: Outcome): void {
    if (this.#runner.released) void this.#awaitRelease().then(() => this.#fail(outcome));
    else this.#fail(outcome);
  }

  async #awaitRelease(): Promise<void> {
    const { released, quorum } = this.#runner;
    if (!released) return;
    // If the servers answer the release, or are only busy, their silence was no failure.
    void released.then(() => (this.#silence = undefined));
    await patiently(released, RELEASE_MS);
    if (this.#silence && quorum.hasBacklog(this.#runner.terms.name)) this.#silence = undefined;
  }

  #fail(outcome: Outcome): void {
    const failures = outcome.kind === 'noQuorum' ? outcome.failures : (this.#outage ?? this.#silence);
    const reject = () => this.#reject(this.#reasonOf(outcome));
    const warns = this.#warns || outcome.kind === 'cancelled';
    if (failures && warns) void warnOfFailures(this.#runner.quorum, this.#runner.terms.name, failures).then(reject);
    else reject();
  }

  #reasonOf(outcome: Outcome): unknown {
    const { name, signal } = this.#runner.terms;
    if (outcome.kind === 'cancelled') return signal?.reason;
    if (outcome.kind === 'noQuorum') return noQuorum(this.#runner.quorum, name, 'acquired', outcome.failures);
    return new LockHeld(`lock ${quoted(name)} is held by another client: try later, or wait longer`);
  }
}
