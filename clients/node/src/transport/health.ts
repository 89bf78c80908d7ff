// Judges the user's connection to one server by its answers. It does no I/O, and counts time in the router's ticks.

const SILENT_TICKS = 4;
/** An answer after this many ticks shows a backlog. */
export const LATE_TICKS = 3;

/** An open request whose answer will show that the connection is back. */
interface Sounding {
  readonly route: unknown;
}

export class Health {
  /** Whether the client's server is a replica by now. Its address may lead a new connection to the primary. */
  isDemoted = false;
  #open = 0;
  #quietTicks = 0;
  #isSilent = false;
  /** For how many more ticks the latest late answer counts as a sign of a backlog. */
  #backlogTicks = 0;
  #sounding?: Sounding | undefined;

  get isIdle(): boolean {
    return this.#open === 0;
  }

  get isSilent(): boolean {
    return this.#isSilent;
  }

  get answersLate(): boolean {
    return this.#backlogTicks > 0;
  }

  onSent(): void {
    if (this.#open++ === 0) this.#quietTicks = 0;
  }

  /** A request has ended, with or without an answer. */
  onEnded(): void {
    this.#open--;
  }

  /** Returns whether this ends a silence. */
  onAnswer(): boolean {
    const wasSilent = this.#isSilent;
    this.#quietTicks = 0;
    this.#isSilent = false;
    return wasSilent;
  }

  onLateAnswer(): void {
    this.#backlogTicks = SILENT_TICKS;
  }

  /** Returns whether this begins a silence. */
  onNoAnswer(): boolean {
    const wasSilent = this.#isSilent;
    this.#isSilent = true;
    return !wasSilent;
  }

  /** Returns whether this begins a silence. */
  onTick(): boolean {
    if (this.#backlogTicks > 0) this.#backlogTicks--;
    return this.#open > 0 && ++this.#quietTicks >= SILENT_TICKS && this.onNoAnswer();
  }

  /** Undefined if one is open on this route already. */
  beginSounding(route: unknown): Sounding | undefined {
    if (this.#sounding && this.#sounding.route === route) return undefined;
    this.#sounding = { route };
    return this.#sounding;
  }

  endSounding(sounding: Sounding): void {
    if (this.#sounding === sounding) this.#sounding = undefined;
  }
}
