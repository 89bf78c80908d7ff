// Keeping a lock. It is held as long as a majority of the servers keeps the lease. Between renewals the servers are
// asked whether the token is still valid, so that a broken lock is soon known.
//
// If a server loses the lease, another client may get the lock there. So that server is asked for a new lease, but
// counts again only after a renewal that is sent after that grant, and succeeds without it.
//
// A loss releases nothing, except at the time limit: the leases that remain keep others out while the holder stops.
import {
  type Effects,
  type Failure,
  type Machine,
  NO_ANSWER,
  NO_LEASE,
  type Owner,
  type Reply,
  type Request,
} from './message.js';
import type { Ballot, Grant } from './round.js';
import { count, leaseEnd, longestPause, majorityOf, type Settings } from './settings.js';

/** Often enough to notice within a second that the lock was broken. */
const CHECK_EVERY_MS = 800;
/** Checks are due at multiples of this, so that those of many locks share a timer and a write. */
const CHECK_TICK_MS = 25;
/** The least average time between two checks of a client. It makes thousands of locks affordable. */
const CHECK_SPACING_MS = 1;
/** While a server has not answered, it is checked only this often. Otherwise checks would crowd out renewals. */
const RECHECK_MS = 3000;
/** The parts of the ttl after which the lease is renewed: usually, without an answer, and after a refusal. */
const RENEWAL_FACTOR = 1 / 3;
const RESEND_FACTOR = 1 / 4;
const RETRY_FACTOR = 1 / 12;
/** A server that has refused the lease is first asked again after this time. A rival's failed try is released by then. */
const FIRST_RETAKE_MS = 100;
/** The pause after a failure is at most this part of the lease that is left, down to the shortest pause. */
const LEFT_FACTOR = 1 / 4;
const SHORTEST_PAUSE_MS = 10;
/** A process that wakes later than this part of the ttl has stalled. */
const STALL_FACTOR = 1 / 4;

export type Loss =
  /** `expired`: it was not to be renewed. `broken`: too few servers still have the lease. */
  | { readonly kind: 'expired' | 'stalled' | 'broken' | 'heldTooLong' }
  | { readonly kind: 'noQuorum'; readonly failures: readonly (Failure | undefined)[] };

/** The lease at one server. */
interface AtServer {
  state: 'counts' | 'retaken' | 'missing';
  /** When the grant of a lease that was missing arrived. */
  retakenAt: number;
  /** Since when it has refused the lease because another client has the lock there. */
  refusesSince: number | undefined;
  /** This owner's token there, if it can be checked. */
  token: number | undefined;
  /** When the last request that it granted was sent, and when that lease ends. */
  grantedAt: number;
  endsAt: number;
  /** The open request for a missing lease. */
  claim: Request | undefined;
  /** Replies to requests with a lower id are about an earlier lease or ttl. */
  firstId: number;
  /** When the last check or renewal was sent, if nothing has been answered since. */
  askedAt: number | undefined;
  failure: Failure | undefined;
}

export class Hold implements Machine {
  readonly owner: Owner;
  readonly token: number;
  ttl: number;
  /** When the last renewal that a majority granted was sent, and when that lease ends. */
  grantedAt: number;
  endsAt: number;
  /** When the lock is given up, however long its lease is. */
  givesUpAt = Number.POSITIVE_INFINITY;
  /** Until when the lock stays taken if it is given up. */
  keepUntil = 0;
  /** Whether the servers are asked between renewals. */
  checks = true;
  /** How many locks the client checks. */
  checkedLocks = 1;
  loss?: Loss;
  readonly #settings: Settings;
  readonly #effects: Effects;
  readonly #servers: AtServer[];
  /** When the last renewal was sent; undefined before the first. */
  #renewedAt?: number;
  #nextRenewal: number;
  /** When the servers were last checked, or asked for the lease. */
  #checkedAt: number;
  #nextCheck: number;

  /** Late replies to the round of `grant` belong to this machine, too. */
  constructor(
    settings: Settings,
    effects: Effects,
    grant: Grant,
    public renews: boolean,
    now: number,
  ) {
    this.#settings = settings;
    this.#effects = effects;
    this.owner = grant.owner;
    this.token = grant.token;
    this.ttl = settings.ttl;
    this.grantedAt = grant.startedAt;
    this.endsAt = leaseEnd(grant.startedAt, settings.ttl);
    this.#servers = grant.ballots.map((ballot) => atServer(ballot, this.grantedAt, this.endsAt));
    this.#nextRenewal = this.#afterSuccess();
    this.#checkedAt = now;
    this.#nextCheck = checkAfter(now);
  }

  get deadline(): number | undefined {
    return this.loss ? undefined : this.#nextStep;
  }

  /** Why each server has not confirmed the last renewal. */
  get failures(): (Failure | undefined)[] {
    return this.#servers.map((at) => {
      if (at.state === 'missing') return at.failure ?? NO_LEASE;
      return at.failure ?? (at.grantedAt === this.#renewedAt ? undefined : NO_ANSWER);
    });
  }

  /** Whether final refusals that came after these `failures` leave no majority. */
  isRefusedSince(earlier: readonly (Failure | undefined)[]): boolean {
    const { length } = this.#servers;
    const refusals = count(this.#servers, ({ failure }) => failure?.cause === 'final' && !earlier.includes(failure));
    return length - refusals < majorityOf(length);
  }

  onTime(now: number): void {
    if (!this.isHeld(now)) return;
    if (this.renews && this.#renewsAt <= now) this.renew(this.ttl, now);
    else if (this.#checksAt <= now) this.#check(now);
  }

  onReply(request: Request, reply: Reply, now: number): void {
    const at = this.#servers[request.server];
    // The clock comes first: a reply that arrives after the lease has ended proves nothing.
    if (!this.isHeld(now) || !at) return;
    at.askedAt = undefined;
    if (request.command.kind === 'check' && reply.kind === 'confirmed') return;
    if (request === at.claim) this.#onClaim(at, request, reply, now);
    else if (at.state === 'missing' || request.id < at.firstId) return;
    // A later renewal says more: this reply may be from a frozen primary that has been replaced.
    else if (request.sentAt < at.grantedAt) return;
    else if (request.command.kind === 'check') this.#onCheck(at, reply, now);
    else if (request.command.kind === 'extend' && request.sentAt > at.grantedAt) this.#onRenewal(at, request, reply);
    this.#tally();
    // A server has lost the lease, and the majority now needs one whose lease has ended. That is no stall.
    if (this.renews && !this.loss && now >= this.endsAt) this.#lose({ kind: 'noQuorum', failures: this.failures });
  }

  /** Ends the hold if its time has passed. */
  isHeld(now: number): boolean {
    if (this.loss) return false;
    if (now >= this.givesUpAt && this.givesUpAt < this.endsAt) this.#lose({ kind: 'heldTooLong' });
    else if (now >= this.endsAt) this.#lose(this.#expiry(now));
    return !this.loss;
  }

  /** EXTEND where the lease is, ACQUIRE where it is missing. Later renewals keep this ttl. */
  renew(ttl: number, now: number): void {
    this.#servers.forEach((at, server) => {
      if (at.state === 'missing') {
        const minToken = at.failure?.cause === 'tooFarAhead' ? undefined : this.token;
        at.claim = this.#effects.send(server, this.owner, { kind: 'acquire', ttl, minToken }, now);
        return;
      }
      const { id } = this.#effects.send(server, this.owner, { kind: 'extend', ttl }, now);
      at.askedAt = now;
      if (ttl < this.ttl) {
        // This shortens the lease even if its reply is lost.
        at.endsAt = Math.min(at.endsAt, leaseEnd(now, ttl));
        at.firstId = id;
      }
    });
    this.ttl = ttl;
    this.#renewedAt = now;
    this.#nextRenewal = now + this.#effects.jittered(ttl * RESEND_FACTOR);
    this.#checkedAt = now;
    this.#nextCheck = checkAfter(now);
    this.#tally();
  }

  get #nextStep(): number {
    const next = Math.min(this.endsAt, this.givesUpAt, this.#checksAt);
    return this.renews ? Math.min(next, this.#renewsAt) : next;
  }

  get #checksAt(): number {
    return this.checks ? this.#nextCheck : Number.POSITIVE_INFINITY;
  }

  /** When the next renewal is due. After a success it comes early if that can make another server count. */
  get #renewsAt(): number {
    const renewedAt = this.#renewedAt ?? this.grantedAt;
    let due = this.#nextRenewal;
    if (this.grantedAt < renewedAt) return due;
    for (const { state, retakenAt, refusesSince, claim } of this.#servers) {
      if (state === 'retaken') due = Math.min(due, retakenAt + 1);
      // The pauses double. A server that fails or is silent causes no further request.
      else if (refusesSince !== undefined && !claim)
        due = Math.min(due, renewedAt + Math.max(renewedAt - refusesSince, FIRST_RETAKE_MS));
    }
    return due;
  }

  #check(now: number): void {
    // A check that is put off still wakes the hold, because timers stop while the machine is suspended.
    this.#nextCheck = checkAfter(now);
    const turn = onTick(this.#checkedAt + this.checkedLocks * CHECK_SPACING_MS);
    if (now < turn) {
      this.#nextCheck = Math.min(this.#nextCheck, turn);
      return;
    }
    this.#checkedAt = now;
    this.#servers.forEach((at, server) => {
      const { state, token, askedAt } = at;
      if (state === 'missing' || (askedAt !== undefined && now < askedAt + RECHECK_MS)) return;
      at.askedAt = now;
      if (token === undefined)
        this.#nextRenewal = now; // A renewal tells as much.
      else this.#effects.send(server, this.owner, { kind: 'check', token }, now);
    });
  }

  #onClaim(at: AtServer, request: Request, reply: Reply, now: number): void {
    at.claim = undefined;
    at.failure = reply.kind === 'failed' ? reply : undefined;
    at.refusesSince = reply.kind === 'taken' ? (at.refusesSince ?? now) : undefined;
    if (reply.kind !== 'granted' && reply.kind !== 'confirmed') return;
    at.state = this.#renewedAt === undefined ? 'counts' : 'retaken';
    at.retakenAt = now;
    at.token = reply.kind === 'granted' ? reply.token : undefined;
    at.firstId = request.id;
    credit(at, request);
  }

  #onRenewal(at: AtServer, request: Request, reply: Reply): void {
    at.failure = reply.kind === 'failed' ? reply : undefined;
    if (reply.kind === 'confirmed') credit(at, request);
    else if (reply.kind === 'denied') at.state = 'missing';
    else if (request.sentAt > this.grantedAt) {
      const nearEnd = Math.max((this.endsAt - request.sentAt) * LEFT_FACTOR, SHORTEST_PAUSE_MS);
      const pause = Math.min(this.ttl * RETRY_FACTOR, longestPause(this.ttl), nearEnd);
      this.#nextRenewal = Math.min(this.#nextRenewal, request.sentAt + pause);
    }
  }

  #onCheck(at: AtServer, reply: Reply, now: number): void {
    // At a server of a quorum, a shared lease may have a higher token than the one that it was raised to.
    const isInDoubt = reply.kind === 'denied' && this.#settings.mode === 'shared' && this.#servers.length > 1;
    const isForbidden = reply.kind === 'failed' && reply.cause === 'final';
    if (isInDoubt || isForbidden) {
      at.token = undefined;
      this.#nextRenewal = now;
    } else if (reply.kind === 'denied') {
      at.state = 'missing';
    }
  }

  #tally(): void {
    const grantedAt = this.#ofMajority('grantedAt');
    const endsAt = this.#ofMajority('endsAt');
    if (grantedAt === undefined || endsAt === undefined) {
      this.#lose({ kind: 'broken' });
      return;
    }
    const isRenewed = grantedAt > this.grantedAt;
    this.grantedAt = grantedAt;
    this.endsAt = endsAt;
    if (!isRenewed) return;
    for (const at of this.#servers) if (at.state === 'retaken' && grantedAt > at.retakenAt) at.state = 'counts';
    this.#nextRenewal = this.#afterSuccess();
  }

  /** The latest time that a majority has reached; undefined if too few servers count. */
  #ofMajority(time: 'grantedAt' | 'endsAt'): number | undefined {
    const times = this.#servers.filter(({ state }) => state === 'counts').map((at) => at[time]);
    return times.sort((a, b) => b - a)[majorityOf(this.#servers.length) - 1];
  }

  /** When to renew. Sooner if a server lacks the lease: until it has one, the lock survives fewer failures. */
  #afterSuccess(): number {
    const couldRetake = this.#servers.some((at) => at.state !== 'counts' && !at.failure);
    const lease = this.endsAt - this.grantedAt;
    return this.grantedAt + this.#effects.jittered(lease * (couldRetake ? RETRY_FACTOR : RENEWAL_FACTOR));
  }

  #expiry(now: number): Loss {
    if (!this.renews) return { kind: 'expired' };
    const lateBy = now - this.#nextStep;
    const wasAsked = this.#renewedAt !== undefined && this.#renewedAt > this.grantedAt;
    if (!wasAsked || lateBy > this.ttl * STALL_FACTOR) return { kind: 'stalled' };
    return { kind: 'noQuorum', failures: this.failures };
  }

  #lose(loss: Loss): void {
    this.loss = loss;
    if (loss.kind === 'heldTooLong') this.#effects.release(this.owner, this.keepUntil);
  }
}

function checkAfter(now: number): number {
  return onTick(now + CHECK_EVERY_MS);
}

function onTick(time: number): number {
  return Math.floor(time / CHECK_TICK_MS) * CHECK_TICK_MS;
}

function atServer(ballot: Ballot, grantedAt: number, endsAt: number): AtServer {
  const token = 'token' in ballot ? ballot.token : undefined;
  const state = token !== undefined || ballot.kind === 'resumed' ? 'counts' : 'missing';
  const claim = ballot.kind === 'asked' ? ballot.request : undefined;
  const refusesSince = ballot.kind === 'taken' ? grantedAt : undefined;
  return {
    state,
    retakenAt: 0,
    refusesSince,
    token,
    grantedAt,
    endsAt,
    claim,
    firstId: 0,
    askedAt: undefined,
    failure: undefined,
  };
}

/** The server has granted this request. */
function credit(at: AtServer, { command, sentAt }: Request): void {
  at.grantedAt = sentAt;
  if ('ttl' in command) at.endsAt = leaseEnd(sentAt, command.ttl);
}
