// Releasing a lock at every server that may have its lease. The caller gets the result as soon as a majority decides
// it. Requests that fail are repeated after that, as long as the lease may be live.
import type { Command, Effects, Machine, Owner, Reply, Request } from './message.js';
import { count, longestPause, majorityOf, perServer, type Settings } from './settings.js';
import { Timeout } from './timeout.js';

/** The first pause, as a part of the longest. */
const FIRST_PAUSE_FACTOR = 1 / 16;
const RELEASE: Command = { kind: 'release' };

export type Released = 'released' | 'notHeld' | 'unconfirmed';

interface AtServer {
  /** What the first answer says about the lease. */
  vote: Released | undefined;
  /** The open request. It needs no timeout: the transport fails it if the server stays silent. */
  request: Request | undefined;
  mustRepeat: boolean;
}

export class Release implements Machine {
  result?: Released;
  readonly #effects: Effects;
  readonly #owner: Owner;
  readonly #keepUntil: number | undefined;
  readonly #servers: AtServer[];
  readonly #timeout: Timeout;
  readonly #givesUpAt: number;
  readonly #longestPause: number;
  #pause: number;
  #repeatsAt?: number;

  /** With `keepUntil`, the lease is set to end then. */
  constructor(
    { servers, ttl }: Omit<Settings, 'mode'>,
    effects: Effects,
    owner: Owner,
    now: number,
    keepUntil?: number,
  ) {
    this.#effects = effects;
    this.#owner = owner;
    owner.isReleased = true;
    this.#keepUntil = keepUntil;
    this.#timeout = new Timeout(now);
    this.#givesUpAt = now + ttl;
    this.#longestPause = longestPause(ttl);
    this.#pause = this.#longestPause * FIRST_PAUSE_FACTOR;
    this.#servers = perServer(servers, (server) => {
      const request = owner.mayHaveLease(server) ? this.#send(server, now) : undefined;
      return { vote: request ? undefined : 'notHeld', request, mustRepeat: false };
    });
    this.#tally();
  }

  get deadline(): number | undefined {
    if (this.result) return this.#repeatsAt;
    const { deadline } = this.#timeout;
    return Math.min(deadline, this.#repeatsAt ?? deadline);
  }

  /** Whether every server has answered or failed once. */
  get isAnswered(): boolean {
    return this.#servers.every(({ vote }) => vote);
  }

  onTime(now: number): void {
    if (this.#timeout.hasPassed(now)) this.result ??= 'unconfirmed';
    if (this.#repeatsAt === undefined || now < this.#repeatsAt) return;
    this.#repeatsAt = undefined;
    this.#pause = Math.min(2 * this.#pause, this.#longestPause);
    this.#servers.forEach((at, server) => {
      if (at.mustRepeat) at.request = this.#send(server, now);
      at.mustRepeat = false;
    });
  }

  onReply(request: Request, reply: Reply, now: number): void {
    const at = this.#servers[request.server];
    if (at?.request !== request) return;
    if (reply.kind === 'failed' && reply.minTtl !== undefined && reply.minTtl > ttlOf(request)) {
      at.request = this.#send(request.server, now, reply.minTtl);
      return;
    }
    if (reply.kind === 'failed') {
      at.mustRepeat = reply.cause !== 'final' && now < this.#givesUpAt;
      at.vote ??= 'unconfirmed';
    } else {
      // The first request may have overtaken an ACQUIRE on another connection.
      at.mustRepeat = reply.kind === 'denied' && !at.vote;
      at.vote ??= reply.kind === 'denied' ? 'notHeld' : 'released';
    }
    if (at.mustRepeat) this.#repeatsAt ??= now + this.#pause;
    this.#tally();
  }

  /** A rest of `keepUntil` is rounded up to `minTtl`. */
  #send(server: number, now: number, minTtl = 1): Request {
    const rest = Math.ceil((this.#keepUntil ?? now) - now);
    const command: Command = rest > 0 ? { kind: 'extend', ttl: Math.max(rest, minTtl) } : RELEASE;
    return this.#effects.send(server, this.#owner, command, now);
  }

  #tally(): void {
    const majority = majorityOf(this.#servers.length);
    if (count(this.#servers, ({ vote }) => vote === 'released') >= majority) this.result ??= 'released';
    else if (count(this.#servers, ({ vote }) => vote !== 'notHeld') < majority) this.result ??= 'notHeld';
    else if (this.isAnswered) this.result ??= 'unconfirmed';
  }
}

function ttlOf({ command }: Request): number {
  return 'ttl' in command ? command.ttl : Number.POSITIVE_INFINITY;
}
