// Notices a lease that only the queue server has. Its owner does not hold the lock, but blocks the queue.
import type { Effects, Owner, Reply, Request } from './message.js';
import { count, majorityOf } from './settings.js';

/** For how long a majority must deny the same owner. */
const STRAY_MS = 500;

/** The answers to one probe and its LOCK.INFO requests. */
interface Survey {
  readonly probe: Request;
  /** The owner that the queue server names. */
  named?: string | undefined;
  readonly holders: Extract<Reply, { kind: 'holders' }>[];
  isDenied: boolean;
}

export class StrayWatch {
  readonly #servers: number;
  readonly #effects: Effects;
  /** The servers that refuse LOCK.INFO for good. */
  readonly #refusing = new Set<number>();
  #survey?: Survey;
  #suspect?: { readonly owner: string; readonly since: number } | undefined;

  constructor(servers: number, effects: Effects) {
    this.#servers = servers;
    this.#effects = effects;
  }

  onProbe(probe: Request, owner: Owner, now: number): void {
    if (!this.#survey?.isDenied) this.#suspect = undefined;
    this.#survey = { probe, holders: [], isDenied: false };
    for (let server = 0; server < this.#servers; server++) {
      const isAsked = server !== probe.server && !this.#refusing.has(server);
      if (isAsked) this.#effects.send(server, owner, { kind: 'holders' }, now);
    }
  }

  /** Returns the owner of the lease once it is stray. */
  onReply(request: Request, reply: Reply): string | undefined {
    const survey = this.#survey;
    const isRefusal = request.command.kind === 'holders' && reply.kind === 'failed' && reply.cause === 'final';
    if (isRefusal) this.#refusing.add(request.server);
    if (!survey || request.id < survey.probe.id) return undefined;
    if (reply.kind === 'holders') survey.holders.push(reply);
    else if (request === survey.probe && reply.kind === 'taken') survey.named = reply.owner;

    const { named, probe } = survey;
    // Several holders deny nothing: servers name readers in different orders.
    const denials = count(survey.holders, (held) => held.count === 0 || (held.count === 1 && held.owner !== named));
    if (named === undefined || denials < majorityOf(this.#servers)) return undefined;
    survey.isDenied = true;
    if (this.#suspect?.owner !== named) this.#suspect = { owner: named, since: probe.sentAt };
    return probe.sentAt - this.#suspect.since >= STRAY_MS ? named : undefined;
  }
}
