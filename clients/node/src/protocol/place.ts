// A place in one server's queue. A WAIT gets the grant at once, and a probe each second keeps the place.
// If the WAIT ends early or finds no connection, a probe and another WAIT follow after a pause, under the same owner.
import { isTimeUp, timeoutOf, type WaitLimit, within } from './limit.js';
import {
  type Effects,
  type Failure,
  type Machine,
  NO_ANSWER,
  type Owner,
  type Reply,
  type Request,
} from './message.js';
import { FIRST_PAUSE_MS, longestPause, type Settings } from './settings.js';
import { StrayWatch } from './stray.js';
import { Timeout } from './timeout.js';

export const PROBE_EVERY_MS = 1000;

export type PlaceEnd =
  | { readonly kind: 'granted'; readonly token: number }
  | { readonly kind: 'timeUp' }
  | { readonly kind: 'stray'; readonly owner: string }
  /** Without `failure`, the server has lost the WAIT. */
  | { readonly kind: 'failed'; readonly failure?: Failure };

export class Place implements Machine {
  readonly owner: Owner;
  end?: PlaceEnd;
  /** The latest reply to a probe. */
  probed?: Reply;
  readonly #settings: Settings;
  readonly #effects: Effects;
  readonly #limit: WaitLimit;
  readonly #strays: StrayWatch | undefined;
  #wait: Request | undefined;
  #probe?: { readonly request: Request; readonly timeout: Timeout } | undefined;
  #nextProbe: number;
  /** When to send the WAIT again, while none is open. */
  #nextWait = Number.POSITIVE_INFINITY;
  #waitsAfterProbe = false;
  #pauses = 0;

  constructor(
    settings: Settings,
    effects: Effects,
    limit: WaitLimit,
    readonly server: number,
    readonly since: number,
  ) {
    this.#settings = settings;
    this.#effects = effects;
    this.#limit = limit;
    this.#strays = settings.servers > 1 ? new StrayWatch(settings.servers, effects) : undefined;
    this.owner = effects.newOwner();
    this.#nextProbe = since + PROBE_EVERY_MS;
    this.#sendWait(since);
  }

  get deadline(): number {
    return Math.min(this.#probe?.timeout.deadline ?? this.#nextProbe, this.#nextWait);
  }

  onTime(now: number): void {
    if (this.#probe?.timeout.hasPassed(now)) {
      this.#onProbed(NO_ANSWER, now);
    } else if (this.#nextWait <= now && isTimeUp(this.#limit, now)) {
      this.end = { kind: 'timeUp' };
    } else if (this.#nextWait <= now) {
      this.#nextWait = Number.POSITIVE_INFINITY;
      this.#waitsAfterProbe = true;
      this.#sendProbe(now);
    } else if (this.#nextProbe <= now) {
      this.#sendProbe(now);
    }
  }

  onReply(request: Request, reply: Reply, now: number): void {
    if (request.owner !== this.owner) return;
    if (request === this.#wait) this.#onWaited(reply, now);
    else if (request === this.#probe?.request) this.#onProbed(reply, now);
    const owner = this.#strays?.onReply(request, reply);
    if (owner !== undefined) this.end ??= { kind: 'stray', owner };
  }

  /** Closes the connection of an open WAIT. The owner keeps its lease or place. */
  stopWaiting(): void {
    if (this.#wait) this.#effects.abandonWait();
    this.#wait = undefined;
  }

  #sendWait(now: number): void {
    const command = {
      kind: 'wait',
      ttl: this.#settings.ttl,
      timeout: timeoutOf(this.#limit, now),
      keeps: true,
    } as const;
    this.#wait = this.#effects.send(this.server, this.owner, command, now);
  }

  #sendProbe(now: number): void {
    if (this.#probe) return;
    const request = this.#effects.send(this.server, this.owner, { kind: 'probe', ttl: this.#settings.ttl }, now);
    this.#probe = { request, timeout: new Timeout(now, PROBE_EVERY_MS) };
    this.#nextProbe = now + PROBE_EVERY_MS;
    this.#strays?.onProbe(request, this.owner, now);
  }

  #onWaited(reply: Reply, now: number): void {
    this.#wait = undefined;
    if (reply.kind === 'granted') {
      this.end = reply;
    } else if (reply.kind === 'failed' && !isForNow(reply) && reply.cause !== 'unsent') {
      this.end = { kind: 'failed', failure: reply };
    } else if (isTimeUp(this.#limit, now)) {
      this.end = { kind: 'timeUp' };
    } else {
      const pause = Math.min(FIRST_PAUSE_MS * 2 ** this.#pauses++, longestPause(this.#settings.ttl));
      this.#nextWait = within(this.#limit, now + this.#effects.jittered(pause));
    }
  }

  #onProbed(reply: Reply, now: number): void {
    this.#probe = undefined;
    this.probed = reply;
    if (reply.kind === 'granted') this.end = reply;
    else if (reply.kind === 'failed' && !(isForNow(reply) && this.#wait)) this.end = { kind: 'failed', failure: reply };
    else if (reply.kind === 'taken' && reply.waiters === 0 && this.#wait) this.end = { kind: 'failed' };
    else if (this.#waitsAfterProbe) this.#sendWait(now);
    this.#waitsAfterProbe = false;
  }
}

/** A server refuses for a while if it lacks replicas, memory or room in the queue. Those who wait keep their places. */
function isForNow({ cause }: Failure): boolean {
  return cause === 'temporary' || cause === 'queueFull';
}
