// Getting a lock.
//
// 1. Try: a round at all servers. If it is lost, its grants are released.
// 2. Queue at one server: where others wait, or else at the first in the lock's order that answers. About once a
//    second, a probe checks that the server still has this waiter.
// 3. Head of the queue: when that server grants the lock, a round under the same owner. A newcomer may have the other
//    servers for one round trip, so the head asks again after about as long.
//
// After any other failure, the attempt pauses and begins again with a try.
import {
  type Effects,
  type Failure,
  failure,
  type Machine,
  NO_ANSWER,
  type Owner,
  type Reply,
  type Request,
} from './message.js';
import { failureOf, type Grant, Round } from './round.js';
import { count, longestPause, majorityOf, type Settings, TIME_MAX } from './settings.js';
import { Timeout } from './timeout.js';

/** How often the head of the queue asks again before it gives up its place; the same if it does not wait. */
const HEAD_REPEATS = 8;
const TRY_REPEATS = 3;
/** It also goes on for this part of the longest pause, so that one of many simultaneous tries wins. */
const HEAD_TIME_FACTOR = 1 / 4;
const FIRST_PAUSE_MS = 1;
/** Pauses start over after a wait that lasted this long. */
const LASTING_MS = 100;
const PROBE_EVERY_MS = 1000;
/** How long a wait may overrun its limit. The server ends it first, which leaves its connection fit for reuse. */
const OVERRUN_MS = 250;
/** On one server, a grant within this part of the ttl needs no round: its lease counts from the request. */
const SHORT_WAIT_FACTOR = 1 / 3;

const TOO_LATE = failure('unknown', 'the lease ended before the answer was read: choose a longer ttl');

export type WaitLimit = 'none' | { readonly until: number } | 'forever';

export function isTimeUp(limit: WaitLimit, now: number): boolean {
  return limit === 'none' || (limit !== 'forever' && limit.until <= now);
}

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
}

/** The head of a queue keeps its owner between rounds, and so its leases. */
interface Head {
  readonly server: number;
  readonly owner: Owner;
  readonly since: number;
  readonly repeats: number;
}

interface Queued {
  readonly kind: 'queued';
  readonly wait: Request;
  nextProbe: number;
  probe?: { readonly request: Request; readonly timeout: Timeout };
}

type Phase =
  | { readonly kind: 'asking'; readonly round: Round; readonly head?: Head }
  | { readonly kind: 'pausing'; readonly until: number; readonly head?: Head }
  | Queued
  | { readonly kind: 'ended'; readonly outcome: Outcome };

export class Attempt implements Machine {
  readonly #settings: Settings;
  readonly #effects: Effects;
  readonly #plan: Plan;
  #phase: Phase;
  /** Each pause is twice as long as the one before. */
  #pauses = 0;
  /** Why each server failed when the lock was last refused. Until that has happened once, time does not run out. */
  #failures?: (Failure | undefined)[];

  constructor(settings: Settings, effects: Effects, plan: Plan, now: number) {
    this.#settings = settings;
    this.#effects = effects;
    this.#plan = plan;
    const skipsTry = plan.isContended && settings.servers === 1 && !isTimeUp(this.#plan.limit, now);
    this.#phase = skipsTry ? this.#queue(0, now) : this.#askAll(now);
  }

  get outcome(): Outcome | undefined {
    return this.#phase.kind === 'ended' ? this.#phase.outcome : undefined;
  }

  get deadline(): number | undefined {
    const next = deadlineOf(this.#phase);
    const cutoff = this.#cutoff;
    return next === undefined || cutoff === undefined ? next : Math.min(next, cutoff);
  }

  onReply(request: Request, reply: Reply, now: number): void {
    const phase = this.#phase;
    if (phase.kind === 'asking') {
      phase.round.onReply(request, reply, now);
      this.#judge(phase.round, phase.head, now);
    } else if (phase.kind === 'queued' && request === phase.wait) {
      this.#phase = this.#afterWait(request, reply, now);
    } else if (phase.kind === 'queued' && request === phase.probe?.request) {
      this.#phase = this.#afterProbe(phase, reply, now);
    }
  }

  onTime(now: number): void {
    const phase = this.#phase;
    const cutoff = this.#cutoff;
    if (cutoff !== undefined && cutoff <= now) {
      this.#end(this.#refusal());
    } else if (phase.kind === 'asking') {
      phase.round.onTime(now);
      this.#judge(phase.round, phase.head, now);
    } else if (phase.kind === 'pausing' && phase.until <= now) {
      this.#phase = this.#askAll(now, phase.head);
    } else if (phase.kind === 'queued') {
      this.#probe(phase, now);
    }
  }

  cancel(): void {
    this.#end({ kind: 'cancelled' });
  }

  /** When the attempt ends even if servers do not answer. */
  get #cutoff(): number | undefined {
    const { limit } = this.#plan;
    return typeof limit === 'object' && this.#failures ? limit.until + OVERRUN_MS : undefined;
  }

  #askAll(now: number, head?: Head): Phase {
    const owner = head?.owner ?? this.#effects.newOwner();
    const options = { lostBefore: this.#pauses, isTry: !head && this.#plan.limit === 'none' };
    return { kind: 'asking', round: new Round(this.#settings, this.#effects, owner, options, now), head };
  }

  #judge(round: Round, head: Head | undefined, now: number): void {
    let verdict = round.verdict(now);
    const server = head?.server ?? this.#queueServer(round);
    // A try needs the queue server's consent. Otherwise a client that asks again at once would always win.
    const consent = head || server === undefined ? undefined : round.ballots[server]?.kind;
    if (consent === 'taken' || consent === 'asked') verdict = round.isSettled ? 'lost' : 'pending';

    if (verdict === 'pending') return;
    if (typeof verdict === 'object') {
      this.#phase = won(verdict);
    } else if (verdict === 'late' && server !== undefined && !head) {
      // This process has probably stalled, which says nothing about the lock or the servers.
      this.#phase = this.#askAll(now, { server, owner: round.owner, since: now, repeats: 0 });
    } else {
      this.#failures = verdict === 'late' ? round.ballots.map(() => TOO_LATE) : round.ballots.map(failureOf);
      this.#phase = this.#afterLoss(round, round.hasQuorum ? server : undefined, head, now);
    }
  }

  /** The server with the queue: the one with the most waiters, or the first in the lock's order. */
  #queueServer(round: Round): number | undefined {
    let best: { server: number; waiters: number } | undefined;
    for (const server of this.#plan.order) {
      const ballot = round.ballots[server];
      if (ballot?.kind === 'failed' || (ballot?.kind === 'asked' && round.isSettled)) continue;
      const waiters = ballot?.kind === 'taken' ? ballot.waiters : 0;
      if (!best || waiters > best.waiters) best = { server, waiters };
    }
    return best?.server;
  }

  /** `server` has the queue, if a majority has answered. */
  #afterLoss(round: Round, server: number | undefined, head: Head | undefined, now: number): Phase {
    // With the queue server's lease it is the head of the queue, even if it has not waited there.
    const isHead = server !== undefined && round.ballots[server]?.kind !== 'taken';
    const { since = now, repeats = 0 } = head ?? {};
    const hasRepeats = repeats < (isTimeUp(this.#plan.limit, now) ? TRY_REPEATS : HEAD_REPEATS);
    if (isHead && (hasRepeats || now - since < longestPause(this.#settings.ttl) * HEAD_TIME_FACTOR)) {
      return this.#pause(now, now - round.startedAt, { server, owner: round.owner, since, repeats: repeats + 1 });
    }
    if (this.#settings.servers === 1 && this.#failures?.[0]?.cause === 'unknown' && !isTimeUp(this.#plan.limit, now)) {
      // The server may have granted the lock. If so, the same owner gets that lease.
      return this.#pause(now, FIRST_PAUSE_MS, { server: 0, owner: round.owner, since, repeats: repeats + 1 });
    }
    this.#effects.release(round.owner);
    const isHopeless = this.#leaveNoMajority((failed) => failed?.cause === 'final');
    if (isHopeless || isTimeUp(this.#plan.limit, now)) return { kind: 'ended', outcome: this.#refusal() };
    return server === undefined || isHead ? this.#pause(now) : this.#queue(server, now);
  }

  #queue(server: number, now: number): Phase {
    const { limit } = this.#plan;
    const timeout = typeof limit === 'object' ? Math.min(Math.ceil(limit.until - now), TIME_MAX) : undefined;
    const command = { kind: 'wait', ttl: this.#settings.ttl, timeout } as const;
    const wait = this.#effects.send(server, this.#effects.newOwner(), command, now);
    return { kind: 'queued', wait, nextProbe: now + PROBE_EVERY_MS };
  }

  #probe(queued: Queued, now: number): void {
    if (queued.probe?.timeout.hasPassed(now)) {
      this.#phase = this.#afterProbe(queued, NO_ANSWER, now);
    } else if (!queued.probe && queued.nextProbe <= now) {
      // This owner's lease comes back if it was granted; otherwise nothing happens.
      const command = { kind: 'probe', ttl: this.#settings.ttl } as const;
      const request = this.#effects.send(queued.wait.server, queued.wait.owner, command, now);
      queued.probe = { request, timeout: new Timeout(now, PROBE_EVERY_MS) };
    }
  }

  #afterProbe(queued: Queued, reply: Reply, now: number): Phase {
    if (this.#settings.servers === 1) this.#failures = [reply.kind === 'failed' ? reply : undefined];
    if (mayStillWait(reply)) return { kind: 'queued', wait: queued.wait, nextProbe: now + PROBE_EVERY_MS };
    this.#effects.abandonWait();
    return this.#afterWait(queued.wait, reply, now);
  }

  #afterWait({ server, owner, sentAt }: Request, reply: Reply, now: number): Phase {
    const { servers, ttl } = this.#settings;
    if (now - sentAt >= LASTING_MS) this.#pauses = 0;
    if (reply.kind === 'granted') {
      return servers === 1 && now - sentAt < ttl * SHORT_WAIT_FACTOR
        ? won({ owner, token: reply.token, startedAt: sentAt, ballots: [reply] })
        : this.#askAll(now, { server, owner, since: now, repeats: 0 });
    }
    this.#effects.release(owner);
    if (reply.kind !== 'taken' || !isTimeUp(this.#plan.limit, now)) return this.#pause(now);
    // A timeout does not tell a held lock from a quarantine. If no other answer has, a try does.
    return this.#failures ? { kind: 'ended', outcome: this.#refusal() } : this.#askAll(now);
  }

  #pause(now: number, first = FIRST_PAUSE_MS, head?: Head): Phase {
    const { limit } = this.#plan;
    const doublings = head ? head.repeats - 1 : this.#pauses;
    const until = now + this.#effects.jittered(Math.min(first * 2 ** doublings, longestPause(this.#settings.ttl)));
    this.#pauses++;
    return { kind: 'pausing', until: !head && typeof limit === 'object' ? Math.min(until, limit.until) : until, head };
  }

  #leaveNoMajority(matches: (failed: Failure | undefined) => boolean): boolean {
    const { servers } = this.#settings;
    return servers - count(this.#failures ?? [], matches) < majorityOf(servers);
  }

  /** If a majority has answered, the lock is held, regardless of the other servers' errors. */
  #refusal(): Outcome {
    return this.#leaveNoMajority(Boolean) ? { kind: 'noQuorum', failures: this.#failures ?? [] } : { kind: 'held' };
  }

  /** Ends the attempt and releases all leases that it may have. */
  #end(outcome: Outcome): void {
    const phase = this.#phase;
    if (phase.kind === 'ended') return;
    if (phase.kind === 'queued') {
      this.#effects.abandonWait();
      this.#effects.release(phase.wait.owner);
    } else if (phase.kind === 'asking') {
      this.#effects.release(phase.round.owner);
    } else if (phase.head) {
      this.#effects.release(phase.head.owner);
    }
    this.#phase = { kind: 'ended', outcome };
  }
}

function won(grant: Grant): Phase {
  return { kind: 'ended', outcome: { kind: 'won', grant } };
}

function deadlineOf(phase: Phase): number | undefined {
  switch (phase.kind) {
    case 'asking':
      return phase.round.deadline;
    case 'pausing':
      return phase.until;
    case 'queued':
      return phase.probe?.timeout.deadline ?? phase.nextProbe;
    case 'ended':
      return undefined;
  }
}

/** A server refuses for a while if it lacks replicas or memory: those who wait keep their places. */
function mayStillWait(reply: Reply): boolean {
  return (reply.kind === 'taken' && reply.waiters > 0) || (reply.kind === 'failed' && reply.cause === 'temporary');
}
