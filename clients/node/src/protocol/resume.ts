// Taking over a lock from another process: one renewal, which can give the lease a new owner. It never acquires.
import { type Effects, type Failure, Owner } from './message.js';
import { Procedure, type Steps } from './procedure.js';
import { type Ballot, failureOf, type Grant } from './round.js';
import { count, majorityOf, perServer, type Settings } from './settings.js';
import { Timeout } from './timeout.js';

export type Resumed =
  | { readonly kind: 'won'; readonly grant: Grant }
  /** The caller must release the owner, which may have got some leases or a stand-in. */
  | { readonly kind: 'lost' }
  | { readonly kind: 'noQuorum'; readonly failures: readonly (Failure | undefined)[] };

export interface Takeover {
  readonly owner: Owner;
  readonly token: number;
  /** The lease's owner so far, unless that is `owner` already. */
  readonly former: string | undefined;
}

export class Resume extends Procedure<Resumed> {
  constructor(settings: Settings, effects: Effects, takeover: Takeover, now: number) {
    super(settings, effects, now);
    this.run(this.#renew(takeover));
  }

  *#renew({ owner, token, former }: Takeover): Steps<Resumed> {
    const { settings, effects, now: startedAt } = this;
    const { servers, ttl } = settings;
    const ask = (server: number, minToken?: number): Ballot => {
      const request = effects.send(server, owner, { kind: 'extend', ttl, minToken, former }, this.now);
      return { kind: 'asked', request };
    };
    const ballots = perServer(servers, (server) => ask(server, servers > 1 ? token : undefined));
    const timeout = new Timeout(startedAt);
    while (ballots.some(({ kind }) => kind === 'asked') && !timeout.hasPassed(this.now)) {
      const answer = yield timeout.deadline;
      if (!answer) continue;
      const { reply, request } = answer;
      const { server } = request;
      if (reply.kind === 'failed') ballots[server] = reply.cause === 'tooFarAhead' ? ask(server) : reply;
      else if (reply.kind !== 'confirmed') ballots[server] = { kind: 'taken', waiters: 0 };
      else ballots[server] = servers === 1 ? { kind: 'granted', token } : { kind: 'resumed' };

      if (count(ballots, ({ kind }) => kind === 'granted' || kind === 'resumed') >= majorityOf(servers)) {
        if (former !== undefined) this.#releaseWhereMissed(former, ballots);
        return { kind: 'won', grant: { owner, token, startedAt, ballots } };
      }
      if (count(ballots, ({ kind }) => kind !== 'taken') < majorityOf(servers)) return { kind: 'lost' };
    }
    return { kind: 'noQuorum', failures: ballots.map(failureOf) };
  }

  /** The former owner's lease would keep this holder, and the next one, from those servers. */
  #releaseWhereMissed(former: string, ballots: readonly Ballot[]): void {
    const owner = new Owner(former, ballots.length);
    ballots.forEach(({ kind }, server) => {
      if (kind === 'asked' || kind === 'failed') owner.assumeLease(server);
    });
    this.effects.release(owner);
  }
}
