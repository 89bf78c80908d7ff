// A state machine that is written as a generator, so that it reads from top to bottom.
import type { WaitLimit } from './limit.js';
import type { LocalWait } from './local-wait.js';
import type { Effects, Machine, Owner, Reply, Request } from './message.js';
import type { Settings } from './settings.js';

export interface Answer {
  readonly request: Request;
  readonly reply: Reply;
}

/** It yields the time until which it waits, and gets the next answer, or undefined if only time has passed. */
export type Steps<T> = Generator<number | undefined, T, Answer | undefined>;

/** An attempt to get a lock, as its parts see it. */
export type AttemptView = Procedure<unknown> & {
  readonly limit: WaitLimit;
  readonly owner: Owner;
  readonly localWait?: LocalWait | undefined;
};

export class Procedure<T> implements Machine {
  outcome?: T;
  #steps?: Steps<T>;
  #wakesAt: number | undefined;

  constructor(
    readonly settings: Settings,
    readonly effects: Effects,
    public now: number,
  ) {}

  get deadline(): number | undefined {
    return this.outcome ? undefined : this.#wakesAt;
  }

  onTime(now: number): void {
    this.#resume(now);
  }

  onReply(request: Request, reply: Reply, now: number): void {
    this.#resume(now, { request, reply });
  }

  /** Begins these steps, in place of any earlier ones. */
  protected run(steps: Steps<T>, now = this.now): void {
    this.#steps = steps;
    this.#resume(now);
  }

  #resume(now: number, answer?: Answer): void {
    this.now = now;
    const step = this.outcome ? undefined : this.#steps?.next(answer);
    if (step?.done) this.outcome = step.value;
    else this.#wakesAt = step?.value;
  }
}
