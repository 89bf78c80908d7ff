// What one wait for a lock on a quorum tells the next.
import type { Ballot } from './round.js';

/** For how long waits skip the round after one has sent the client to a queue. */
const QUEUE_MS = 1000;

export class Hints {
  #queue?: { readonly server: number; readonly until: number } | undefined;
  /** The owners of stray leases, by server. */
  readonly #strays = new Map<number, string>();

  queueServer(now: number): number | undefined {
    return this.#queue && now < this.#queue.until ? this.#queue.server : undefined;
  }

  /** If the last queue server is late in this round, the others may still wait there. The next wait then looks again. */
  onQueued(server: number, ballots: readonly Ballot[], now: number): void {
    const isInDoubt = this.#queue && ballots[this.#queue.server]?.kind === 'asked';
    this.#queue = isInDoubt ? undefined : { server, until: now + QUEUE_MS };
  }

  onFailure(): void {
    this.#queue = undefined;
  }

  onStray(server: number, owner: string): void {
    this.#strays.set(server, owner);
  }

  /** Whether a server's refusal names its stray lease. */
  isStray(server: number, ballot: Ballot | undefined): boolean {
    return ballot?.kind === 'taken' && ballot.owner !== undefined && ballot.owner === this.#strays.get(server);
  }
}
