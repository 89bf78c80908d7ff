// Getting a lock.
//
// 1. Try: a round at all servers. If it is lost, its grants are released.
// 2. Queue (place.ts) at one server: where others wait, or else at the first in the lock's order that answers.
// 3. Head of the queue (head.ts): when that server grants the lock, rounds under the same owner.
//
// After any other failure, the attempt pauses and begins again with a try. On one server, it stays in the queue.
// A wait whose time is up ends with a try, because the queue answers in a pause or a quarantine as for a held lock.
import { Head } from './head.js';
import type { Hints } from './hints.js';
import { isTimeUp, type WaitLimit, within } from './limit.js';
import type { LocalWait } from './local-wait.js';
import { type Effects, type Failure, failure, isUnconfirmed, type Owner, type Reply, type Request } from './message.js';
import { WAIT_MS, waitInQueue } from './place.js';
import { Procedure, type Steps } from './procedure.js';
import { type Ahead, failureOf, type Grant, Round, serverAhead } from './round.js';
import { count, FIRST_PAUSE_MS, longestPause, majorityOf, perServer, type Settings } from './settings.js';
import { StrayWatch } from './stray.js';
import { ANSWER_MS } from './timeout.js';

/** Pauses start over after a wait that lasted this long. */
const LASTING_MS = 100;
/** How long a wait may overrun its limit. The server ends it first, which leaves its connection fit for reuse. */
const OVERRUN_MS = 250;
/** On one server, a grant within this part of the ttl after its request needs no round. */
const SHORT_WAIT_FACTOR = 1 / 3;
/** On a quorum, only a wait that has time to notice a silent queue server may begin in the queue. */
const SKIP_ROUND_MS = WAIT_MS + 2 * ANSWER_MS;

const TOO_LATE = failure('unknown', 'the lease ended before the answer was read: choose a longer ttl');

export type Outcome =
  | { readonly kind: 'won'; readonly grant: Grant }
  | { readonly kind: 'held' }
  | { readonly kind: 'noQuorum'; readonly failures: readonly (Failure | undefined)[] }
  | { readonly kind: 'cancelled' };

export interface Plan {
  readonly limit: WaitLimit;
  /** The lock's order of servers. */
  readonly order: readonly number[];
  /** The lock is probably held. On one server, the attempt then begins in the queue. */
  readonly isContended: boolean;
  /** Only if it has stood in the local queue. */
  readonly localWait?: LocalWait | undefined;
  /** Whether it begins only at the first `onTime`. Its lease and its timeouts count from then. */
  readonly isDelayed?: boolean;
  /** Only on a quorum. */
  readonly hints?: Hints | undefined;
}

/** What follows: the end, the queue at the server with this number, or a try. */
type Next = Outcome | number | 'try';

export class Attempt extends Procedure<Outcome> {
  readonly limit: WaitLimit;
  readonly localWait: LocalWait | undefined;
  readonly #plan: Plan;
  #owner: Owner | undefined;
  #round?: Round;
  #strays: StrayWatch | undefined;
  /** Each pause is twice as long as the one before. */
  #pauses = 0;
  /** Why each server failed when the lock was last refused. While this is undefined, time does not run out. */
  #failures: (Failure | undefined)[] | undefined;
  /** In that round, the server whose token others refused as too far ahead. */
  #ahead: Ahead | undefined;
  /** Whether the queue server has failed since then, or a grant was unconfirmed. */
  #isOutage = false;
  /** Why the latest round had no majority. */
  #roundFailures: (Failure | undefined)[] | undefined;

  constructor(settings: Settings, effects: Effects, plan: Plan, now: number) {
    super(settings, effects, now);
    this.limit = plan.limit;
    this.localWait = plan.localWait;
    this.#plan = plan;
    this.run(plan.isDelayed ? this.#beginLater() : this.#begin());
  }

  /** A new one after each release. */
  get owner(): Owner {
    this.#owner ??= this.effects.newOwner();
    return this.#owner;
  }

  /** Why servers have failed, while no majority answers. */
  get outage(): readonly (Failure | undefined)[] | undefined {
    return !this.outcome && this.#leaveNoMajority(Boolean) ? this.#failures : undefined;
  }

  /** Why servers have failed, if no majority has answered a round that began `ms` ago or earlier. */
  silenceOf(ms: number, now: number): readonly (Failure | undefined)[] | undefined {
    const round = this.#round;
    return round && !round.hasQuorum && now - round.startedAt >= ms ? round.ballots.map(failureOf) : undefined;
  }

  override get deadline(): number | undefined {
    const next = super.deadline;
    return next === undefined ? undefined : Math.min(next, this.#cutoff);
  }

  override onReply(request: Request, reply: Reply, now: number): void {
    this.localWait?.onReply(request, reply);
    const stray = this.#strays?.onReply(request, reply);
    if (stray) this.#plan.hints?.onStray(stray.server, stray.owner);
    if (stray || (reply.kind === 'failed' && reply.cause === 'misrouted')) this.run(this.#follow(this.#retreat()), now);
    else super.onReply(request, reply, now);
  }

  override onTime(now: number): void {
    if (!this.outcome && now >= this.#cutoff) this.#onOverrun(now);
    super.onTime(now);
  }

  cancel(): void {
    this.outcome ??= { kind: 'cancelled' };
    this.#withdraw();
  }

  /** When the attempt stops waiting for servers that do not answer. */
  get #cutoff(): number {
    return typeof this.limit === 'object' && this.#failures ? this.limit.until + OVERRUN_MS : Number.POSITIVE_INFINITY;
  }

  #onOverrun(now: number): void {
    const unanswered = this.#round?.hasQuorum ? undefined : this.#round;
    // The earlier "held" is out of date, and the servers have not answered since.
    if (this.#isOutage && unanswered) this.#failures = unanswered.ballots.map(failureOf);
    const refusal = this.#refusal();
    if (refusal.kind !== 'held' || this.settings.servers > 1) {
      this.#withdraw();
      this.outcome = refusal;
      return;
    }
    // The server may be distant, paused or hung. Only a try with its full timeout tells which.
    this.#failures = undefined;
    if (unanswered) return;
    this.#withdraw();
    this.run(this.#follow(this.#contend()), now);
  }

  /** The server at which it can queue without a round. */
  #knownQueue(): number | undefined {
    const { limit, isContended, hints } = this.#plan;
    if (this.settings.servers === 1) return isContended && !isTimeUp(limit, this.now) ? 0 : undefined;
    return isTimeUp(limit, this.now + SKIP_ROUND_MS) ? undefined : hints?.queueServer(this.now);
  }

  #begin(): Steps<Outcome> {
    const server = this.#knownQueue();
    return this.#follow(server === undefined ? this.#contend() : this.#queue(server));
  }

  *#beginLater(): Steps<Outcome> {
    yield undefined;
    return yield* this.#begin();
  }

  *#follow(first: Steps<Next>): Steps<Outcome> {
    let next = yield* first;
    while (typeof next !== 'object') next = yield* next === 'try' ? this.#contend() : this.#queue(next);
    if (next.kind === 'won') this.#owner = undefined;
    this.#withdraw();
    return next;
  }

  /** Runs a round, and as the head of the queue further ones. */
  *#contend(head?: Head): Steps<Next> {
    const { limit, order, hints } = this.#plan;
    for (;;) {
      const round = new Round(this, this.#pauses, !head && limit === 'none', order[0]);
      const verdict = yield* this.#decide(round, head);
      if (typeof verdict === 'object') return { kind: 'won', grant: verdict };
      if (verdict === 'outdated') continue;
      const { ballots, hasQuorum, startedAt } = round;
      const server = hasQuorum ? (head?.server ?? this.#queueServer(round)) : undefined;
      if (verdict === 'late' && server !== undefined && !head) {
        // This process has probably stalled, which says nothing about the lock or the servers.
        head = new Head(this, server);
        continue;
      }
      this.#failures = verdict === 'late' ? ballots.map(() => TOO_LATE) : ballots.map(failureOf);
      this.#ahead = serverAhead(ballots);
      this.#isOutage = !hasQuorum && this.#failures.some(isUnconfirmed);
      this.#roundFailures = hasQuorum ? undefined : this.#failures;

      const atQueue = server === undefined ? 'failed' : ballots[server]?.kind;
      if (server === undefined || atQueue === 'taken' || atQueue === 'failed') {
        // The wait for silent servers was pause enough. Another would delay the lock when a partition ends.
        return yield* this.#afterLoss(head ? undefined : server, hasQuorum ? this.now : startedAt);
      }
      // With the queue server's lease it is the head of the queue, even if it has not waited there.
      head ??= new Head(this, server);
      const refusing = order.filter((at) => ballots[at]?.kind === 'taken' && !hints?.isStray(at, ballots[at]));
      if (!head.goesOn(ballots, order, refusing))
        return yield* this.#afterLoss(head.queuesAt(ballots, order, refusing));
      const pauseEnd = this.now + this.#pause(head.nextPause(this.now - startedAt));
      while (this.now < pauseEnd) if (head.isGrant(yield pauseEnd)) break;
    }
  }

  /** `outdated`: meanwhile the head's WAIT was granted. */
  *#decide(round: Round, head: Head | undefined): Steps<Grant | 'lost' | 'late' | 'outdated'> {
    this.#round = round;
    for (;;) {
      const answer = yield round.deadline;
      if (head?.isGrant(answer)) return 'outdated';
      if (answer) round.onAnswer(answer, this.now);
      else round.onTime(this.now);
      // A try needs the queue server's consent. Otherwise a client that asks again at once would always win.
      const server = head ? undefined : this.#queueServer(round);
      const consent = server === undefined ? undefined : round.ballots[server]?.kind;
      const lacksConsent = consent === 'taken' || consent === 'asked';
      const verdict = lacksConsent ? (round.isSettled ? 'lost' : 'pending') : round.verdict();
      if (verdict !== 'pending') return verdict;
    }
  }

  /** The server with the queue: the one with the most waiters, or the first in the lock's order. */
  #queueServer({ ballots, isSettled }: Round): number | undefined {
    if (ballots.length === 1) return ballots[0]?.kind === 'failed' ? undefined : 0;
    const { order, hints } = this.#plan;
    const candidates = order.filter((server) => {
      const ballot = ballots[server];
      return ballot?.kind !== 'failed' && !(ballot?.kind === 'asked' && isSettled) && !hints?.isStray(server, ballot);
    });
    // A client that needs all of them would block a later server's queue while it waits for an earlier server.
    if (candidates.length <= majorityOf(order.length)) return candidates[0];
    const waitersAt = (server: number) => (ballots[server]?.kind === 'taken' ? ballots[server].waiters : 0);
    return candidates.reduce((best, server) => (waitersAt(server) > waitersAt(best) ? server : best));
  }

  *#afterLoss(queueServer: number | undefined, pauseFrom?: number): Steps<Next> {
    const isHopeless = this.#leaveNoMajority((failed) => failed?.cause === 'final');
    if (isHopeless || isTimeUp(this.limit, this.now)) return this.#refusal();
    // If the server has granted the lock and its reply was lost, the same owner gets that lease.
    if (this.settings.servers === 1) return 0;
    if (queueServer === undefined) return yield* this.#retreat(pauseFrom);
    this.#plan.hints?.onQueued(queueServer, this.#round?.ballots ?? [], this.now);
    this.#withdraw();
    return queueServer;
  }

  *#queue(server: number): Steps<Next> {
    const { settings, owner, now: since } = this;
    const { servers, ttl } = settings;
    const end = yield* waitInQueue(this, server, (reply) => {
      // The lock is no longer held by another client, but a pause follows, in which the queue answers as if it were.
      if (isUnconfirmed(reply)) this.#isOutage = true;
      if (servers === 1) this.#failures = [reply.kind === 'failed' && reply.cause !== 'queueFull' ? reply : undefined];
      if (servers === 1 || reply.kind !== 'taken') return;
      this.#strays ??= new StrayWatch(this, server);
      this.#strays.survey(reply);
    });
    this.#strays = undefined;
    if (this.now - since >= LASTING_MS) this.#pauses = 0;
    if (end === 'timeUp') {
      this.#withdraw();
      return 'try';
    }
    if (end.kind === 'failed') {
      // A try lacks the queue's options, and would only find the lock held again.
      if (end.needsNewerModule)
        return { kind: 'noQuorum', failures: perServer(servers, (at) => (at === server ? end : undefined)) };
      this.#isOutage = end.cause === 'unknown';
      return yield* this.#retreat();
    }
    if (servers > 1 || this.now - end.sentAt >= ttl * SHORT_WAIT_FACTOR)
      return yield* this.#contend(new Head(this, server));
    return { kind: 'won', grant: { owner, token: end.token, startedAt: end.sentAt, ballots: [end] } };
  }

  /** Releases everything, and pauses before another try. */
  *#retreat(pauseFrom = this.now): Steps<Next> {
    this.#withdraw();
    this.#plan.hints?.onFailure();
    const pauseEnd = within(this.limit, pauseFrom + this.#pause(FIRST_PAUSE_MS * 2 ** this.#pauses));
    while (this.now < pauseEnd) yield pauseEnd;
    return 'try';
  }

  #pause(ms: number): number {
    this.#pauses++;
    return this.effects.jittered(Math.min(ms, longestPause(this.settings.ttl)));
  }

  /** Releases all leases and places that it may have. */
  #withdraw(): void {
    // After a win, the owner belongs to the grant, and must not be released.
    this.effects.abandonWait(this.#owner !== undefined);
    if (this.#owner) this.effects.release(this.#owner);
    this.#owner = this.#round = this.#strays = undefined;
  }

  #leaveNoMajority(matches: (failed: Failure | undefined) => boolean): boolean {
    const { servers } = this.settings;
    return servers - count(this.#failures ?? [], matches) < majorityOf(servers);
  }

  /** If a majority has answered, the lock is held, regardless of the other servers' errors. */
  #refusal(): Outcome {
    if (this.#leaveNoMajority(Boolean)) {
      const failures = [...(this.#failures ?? [])];
      if (this.#ahead) failures[this.#ahead.server] ??= this.#ahead.failure;
      return { kind: 'noQuorum', failures };
    }
    // If only the queue has refused since a failed round, the lock may be free: it answers the same in a pause.
    return this.#roundFailures ? { kind: 'noQuorum', failures: this.#roundFailures } : { kind: 'held' };
  }
}
