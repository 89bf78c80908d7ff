// Notices a lease that only the queue server has. Its owner does not hold the lock, but blocks the queue.
import type { Effects, Owner, Reply, Request, Taken } from './message.js';
import { count, majorityOf } from './settings.js';

/** How far a lease must run down while it is denied. A head that has not won yet is denied too, but renews its lease. */
const RUNS_DOWN_MS = 800;

/** The answers to one probe and its LOCK.INFO requests. */
interface Survey {
  readonly probe: Request;
  /** The lease that the queue server names. */
  lease?: Taken;
  /** By server. */
  readonly holders: Map<number, Extract<Reply, { kind: 'holders' }>>;
  isDenied: boolean;
}

export class StrayWatch {
  readonly #servers: number;
  readonly #effects: Effects;
  /** The servers that refuse LOCK.INFO for good. */
  readonly #refusing = new Set<number>();
  #survey?: Survey;
  /** The owner that was denied with each probe, and the most that was left of its lease meanwhile. */
  #suspect?: { readonly owner: string; highestTtl: number } | undefined;

  constructor(servers: number, effects: Effects) {
    this.#servers = servers;
    this.#effects = effects;
  }

  onProbe(probe: Request, owner: Owner, now: number): void {
    if (!this.#survey?.isDenied) this.#suspect = undefined;
    this.#survey = { probe, holders: new Map(), isDenied: false };
    for (let server = 0; server < this.#servers; server++) {
      if (!this.#refusing.has(server)) this.#effects.send(server, owner, { kind: 'holders' }, now);
    }
  }

  /** Returns the owner of the lease once it is stray. */
  onReply(request: Request, reply: Reply): string | undefined {
    const survey = this.#survey;
    const isRefusal = request.command.kind === 'holders' && reply.kind === 'failed' && reply.cause === 'final';
    if (isRefusal) this.#refusing.add(request.server);
    if (!survey || request.id < survey.probe.id) return undefined;
    if (reply.kind === 'holders') survey.holders.set(request.server, reply);
    else if (request === survey.probe && reply.kind === 'taken') survey.lease = reply;

    const { owner: named, ttl = 0 } = survey.lease ?? {};
    // Servers name several holders in different orders.
    const isAlone = survey.holders.get(survey.probe.server)?.count === 1;
    const denials = count([...survey.holders.values()], (held) => held.owner !== named && (held.count < 2 || isAlone));
    if (named === undefined || denials < majorityOf(this.#servers)) return undefined;
    survey.isDenied = true;
    if (this.#suspect?.owner !== named) this.#suspect = { owner: named, highestTtl: ttl };
    this.#suspect.highestTtl = Math.max(this.#suspect.highestTtl, ttl);
    return this.#suspect.highestTtl - ttl >= RUNS_DOWN_MS ? named : undefined;
  }
}
