// Notices a lease that only the queue server has. Its owner does not hold the lock, but blocks the queue.
import type { Reply, Request, Taken } from './message.js';
import type { AttemptView } from './procedure.js';
import { count, majorityOf } from './settings.js';

/** How far a lease must run down while it is denied. A head that has not won yet is denied too, but renews its lease. */
const RUNS_DOWN_MS = 800;

/** Waiters that poll are refused more often than this. */
const SURVEY_EVERY_MS = 500;

/** A refusal of the queue server, and the answers to the LOCK.INFO requests that followed it. */
interface Survey {
  readonly lease: Taken;
  readonly sentAt: number;
  /** By server. */
  readonly holders: Map<number, Extract<Reply, { kind: 'holders' }>>;
  isDenied: boolean;
}

export class StrayWatch {
  /** The servers that refuse LOCK.INFO for good. */
  readonly #refusing = new Set<number>();
  #survey?: Survey;
  /** The owner that was denied in each survey, and the most that was left of its lease meanwhile. */
  #suspect?: { readonly owner: string; highestTtl: number } | undefined;

  constructor(
    readonly attempt: AttemptView,
    readonly queueServer: number,
  ) {}

  /** Asks all servers who holds the lock, after the queue server has named `lease`. */
  survey(lease: Taken): void {
    const { settings, effects, owner, now } = this.attempt;
    if (this.#survey && now < this.#survey.sentAt + SURVEY_EVERY_MS) return;
    if (!this.#survey?.isDenied) this.#suspect = undefined;
    this.#survey = { lease, sentAt: now, holders: new Map(), isDenied: false };
    for (let server = 0; server < settings.servers; server++) {
      if (!this.#refusing.has(server)) effects.send(server, owner, { kind: 'holders' }, now);
    }
  }

  /** Returns the lease once it is stray. */
  onReply(request: Request, reply: Reply): { server: number; owner: string } | undefined {
    const survey = this.#survey;
    const isRefusal = request.command.kind === 'holders' && reply.kind === 'failed' && reply.cause === 'final';
    if (isRefusal) this.#refusing.add(request.server);
    if (!survey || request.sentAt < survey.sentAt || reply.kind !== 'holders') return undefined;
    survey.holders.set(request.server, reply);

    const { owner: named, ttl = 0 } = survey.lease;
    // Servers name several holders in different orders.
    const isAlone = survey.holders.get(this.queueServer)?.count === 1;
    const denials = count([...survey.holders.values()], (held) => held.owner !== named && (held.count < 2 || isAlone));
    if (named === undefined || denials < majorityOf(this.attempt.settings.servers)) return undefined;
    survey.isDenied = true;
    if (this.#suspect?.owner !== named) this.#suspect = { owner: named, highestTtl: ttl };
    this.#suspect.highestTtl = Math.max(this.#suspect.highestTtl, ttl);
    return this.#suspect.highestTtl - ttl >= RUNS_DOWN_MS ? { server: this.queueServer, owner: named } : undefined;
  }
}
