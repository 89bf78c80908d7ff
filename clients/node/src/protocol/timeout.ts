/** How long a server may take to answer. This includes the time that the user's client needs to connect. */
export const ANSWER_MS = 2000;
/** Node.js fires a longer timer at once. */
export const TIMER_MAX_MS = 2 ** 31 - 1;

export const STEP_MS = 500;

/** A timeout that runs in steps. A stall of this process uses up only one of them, so it is not blamed on a server. */
export class Timeout {
  /** When to call `hasPassed`. */
  deadline: number;
  #steps: number;

  constructor(now: number, ms = ANSWER_MS) {
    this.deadline = now + Math.min(ms, STEP_MS);
    this.#steps = Math.ceil(ms / STEP_MS);
  }

  hasPassed(now: number): boolean {
    if (now >= this.deadline) {
      this.deadline = now + STEP_MS;
      this.#steps--;
    }
    return this.#steps <= 0;
  }
}
