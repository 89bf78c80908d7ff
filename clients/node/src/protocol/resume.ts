// Taking over a lock from another process: one renewal under its owner. It never acquires.
import type { Effects, Failure, Machine, Owner, Reply, Request } from './message.js';
import { type Ballot, failureOf, type Grant } from './round.js';
import { count, majorityOf, perServer, type Settings } from './settings.js';
import { Timeout } from './timeout.js';

export type Resumed =
  | { readonly kind: 'won'; readonly grant: Grant }
  | { readonly kind: 'lost' }
  | { readonly kind: 'noQuorum'; readonly failures: readonly (Failure | undefined)[] };

export class Resume implements Machine {
  outcome?: Resumed;
  readonly #effects: Effects;
  readonly #ttl: number;
  readonly #grant: Grant;
  readonly #ballots: Ballot[];
  readonly #timeout: Timeout;

  constructor({ servers, ttl }: Settings, effects: Effects, owner: Owner, token: number, now: number) {
    this.#effects = effects;
    this.#ttl = ttl;
    this.#timeout = new Timeout(now);
    this.#ballots = perServer(servers, (server) => this.#ask(server, owner, servers > 1 ? token : undefined, now));
    this.#grant = { owner, token, startedAt: now, ballots: this.#ballots };
  }

  get deadline(): number | undefined {
    return this.outcome ? undefined : this.#timeout.deadline;
  }

  onTime(now: number): void {
    if (this.#timeout.hasPassed(now)) this.outcome ??= this.#noQuorum();
  }

  onReply(request: Request, reply: Reply, now: number): void {
    if (this.outcome) return;
    const ballots = this.#ballots;
    const majority = majorityOf(ballots.length);
    ballots[request.server] = this.#ballotOf(request, reply, now);
    if (count(ballots, ({ kind }) => kind === 'granted' || kind === 'resumed') >= majority) {
      this.outcome = { kind: 'won', grant: this.#grant };
    } else if (count(ballots, ({ kind }) => kind !== 'taken') < majority) {
      this.outcome = { kind: 'lost' };
      this.#effects.release(request.owner);
    } else if (ballots.every(({ kind }) => kind !== 'asked')) {
      this.outcome = this.#noQuorum();
    }
  }

  #ask(server: number, owner: Owner, minToken: number | undefined, now: number): Ballot {
    const request = this.#effects.send(server, owner, { kind: 'extend', ttl: this.#ttl, minToken }, now);
    return { kind: 'asked', request };
  }

  #ballotOf({ server, owner }: Request, reply: Reply, now: number): Ballot {
    if (reply.kind === 'failed')
      return reply.cause === 'tooFarAhead' ? this.#ask(server, owner, undefined, now) : reply;
    if (reply.kind !== 'confirmed') return { kind: 'taken', waiters: 0 };
    return this.#ballots.length === 1 ? { kind: 'granted', token: this.#grant.token } : { kind: 'resumed' };
  }

  #noQuorum(): Resumed {
    return { kind: 'noQuorum', failures: this.#ballots.map(failureOf) };
  }
}
