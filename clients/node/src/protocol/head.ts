// The head of a queue. It keeps its owner between rounds, and so its leases. Meanwhile it waits at the next server that
// refuses. That server comes after all of its leases in the lock's order, so heads never wait for each other in a circle.
import { isTimeUp, timeoutOf } from './limit.js';
import type { Request } from './message.js';
import type { Answer, AttemptView } from './procedure.js';
import { type Ballot, failureOf } from './round.js';
import { FIRST_PAUSE_MS, longestPause, majorityOf } from './settings.js';

/** How often it repeats its round with no server to wait at; the same if it does not wait. */
const HEAD_REPEATS = 8;
const TRY_REPEATS = 3;
/** A try also goes on for this part of the longest pause, so that one of many simultaneous tries wins. */
const TRY_TIME_FACTOR = 1 / 4;

/** How long it repeats while a server fails and an earlier one refuses. The head there may be waiting for this one. */
const MERGES_AFTER_MS = 100;

/** Shorter pauses would let a repeat overtake the grant of its WAIT, whose connection would then be closed. */
const WAITING_PAUSE_MS = 4;

export class Head {
  #repeats = 0;
  #firstPause?: number;
  readonly #since: number;
  #wait?: Request | undefined;
  /** The server whose grant has started the current round. */
  #grantedBy?: number | undefined;

  constructor(
    readonly attempt: AttemptView,
    readonly server: number,
  ) {
    this.#since = attempt.now;
  }

  /** After a lost round: whether to repeat it. `refusing` are the servers that refused, in the lock's `order`. */
  goesOn(ballots: readonly Ballot[], order: readonly number[], refusing: readonly number[]): boolean {
    const { settings, effects, limit, owner, now } = this.attempt;
    const { ttl } = settings;
    if (isTimeUp(limit, now))
      return this.#repeats < TRY_REPEATS || now - this.#since < longestPause(ttl) * TRY_TIME_FACTOR;

    const last = order.findLastIndex((server) => server === this.server || hasLease(ballots[server]));
    const next = refusing.find((server) => order.indexOf(server) > last);
    const atQueue = ballots[this.queuesAt(ballots, order, refusing) ?? this.server];
    // Two queues whose heads need each other's server merge at the earlier one.
    const hasLasted = this.#repeats > 0 && now - this.#since >= MERGES_AFTER_MS && ballots.some(failureOf);
    if (next === undefined && atQueue?.kind === 'taken' && (atQueue.waiters > 0 || hasLasted)) return false;
    const isStuck = next === undefined || !hasLease(ballots[this.server]);
    if ((isStuck && this.#repeats >= HEAD_REPEATS) || now - this.#since >= ttl) return false;

    if (next !== this.#wait?.server) {
      effects.abandonWait();
      this.#wait = undefined;
    }
    if (next !== undefined && next !== this.#grantedBy && !this.#wait) {
      const command = { kind: 'wait', ttl, timeout: timeoutOf(limit, now), keeps: false } as const;
      this.#wait = effects.send(next, owner, command, now);
    }
    this.#grantedBy = undefined;
    return true;
  }

  /** Where to queue after giving up: the first that refused, or its own server unless a majority refused. */
  queuesAt(ballots: readonly Ballot[], order: readonly number[], refusing: readonly number[]): number | undefined {
    const isOutvoted = refusing.length >= majorityOf(order.length);
    // If its servers refuse each other's tokens, its leases only block the head that could win.
    const moves = isOutvoted || (refusing.length > 0 && ballots.some(({ kind }) => kind === 'below'));
    return order.find((server) => refusing.includes(server) || (server === this.server && !moves));
  }

  /** The pause before the next repeat, without jitter. The first is as long as the round that was lost. */
  nextPause(roundMs: number): number {
    this.#firstPause ??= Math.max(roundMs, this.#wait ? WAITING_PAUSE_MS : FIRST_PAUSE_MS);
    return this.#firstPause * 2 ** this.#repeats++;
  }

  /** Whether this answer grants its WAIT. */
  isGrant(answer: Answer | undefined): boolean {
    if (!answer || answer.request !== this.#wait) return false;
    this.#wait = undefined;
    if (answer.reply.kind === 'granted') this.#grantedBy = answer.request.server;
    return answer.reply.kind === 'granted';
  }
}

function hasLease(ballot: Ballot | undefined): boolean {
  return ballot !== undefined && ('token' in ballot || (ballot.kind === 'asked' && ballot.raise !== undefined));
}
