// One lock as the module keeps it: its holders, its queue and its tokens.
import { clearTimeout, performance, setTimeout } from '../builtins.js';
import { WAIT_MS } from '../protocol/place.js';
import type { Mode } from '../protocol/settings.js';

export interface Wanted {
  readonly owner: string;
  readonly ttl: number;
  readonly mode: Mode;
}

interface Blocked extends Wanted {
  readonly since: number;
  onGrant(token: number): void;
}

interface Holder {
  owner: string;
  readonly mode: Mode;
  token: number;
  endsAt: number;
}

/** Tokens rise across all locks, as those of a server follow its clock. */
let lastToken = Date.now() * 1000;

export class MemoryLock {
  readonly waiters = new Set<Blocked>();
  wasGranted = false;
  #holders: Holder[] = [];
  /** The token of the latest grant, unless the lock was broken since. */
  #latest?: number | undefined;
  #timer?: NodeJS.Timeout;

  get holders(): readonly Holder[] {
    this.#update();
    return this.#holders;
  }

  /** The token; undefined if the lock is refused. A reader passes those that have come in the last `waited` ms. */
  acquire(wanted: Wanted, waited: number): number | undefined {
    const own = this.extend(wanted.owner, wanted.ttl);
    const [next] = this.waiters;
    const isNext = !next || (wanted.mode === 'shared' && performance.now() - next.since < waited);
    return own ?? (isNext && this.#admits(wanted.mode) ? this.#grant(wanted) : undefined);
  }

  /** The token; null if the time runs out, or the connection is closed. */
  wait(wanted: Wanted, ms: number, closed: AbortSignal): Promise<number | null> {
    return new Promise((resolve) => {
      const onGrant = (token: number | null) => {
        clearTimeout(timer);
        closed.removeEventListener('abort', giveUp);
        resolve(token);
      };
      const waiter = { ...wanted, since: performance.now(), onGrant };
      const giveUp = () => this.waiters.delete(waiter) && onGrant(null);
      const timer = setTimeout(giveUp, ms).unref();
      closed.addEventListener('abort', giveUp);
      if (!closed.aborted) this.waiters.add(waiter);
      this.#update();
    });
  }

  /** The owner's token; undefined if it has no lease. */
  extend(owner: string, ttl: number): number | undefined {
    const holder = this.holders.find((each) => each.owner === owner);
    if (!holder) return undefined;
    holder.endsAt = performance.now() + ttl;
    this.#update();
    return holder.token;
  }

  /** For OWNER. */
  rename(former: string, owner: string): void {
    const holder = this.holders.find((each) => each.owner === former);
    if (holder) holder.owner = owner;
  }

  /** For MINTOKEN. The owner's token; undefined if it has no lease. */
  raise(owner: string, minToken: number): number | undefined {
    const holder = this.#holders.find((each) => each.owner === owner);
    if (holder && holder.token < minToken) {
      holder.token = this.#latest = minToken;
      lastToken = Math.max(lastToken, minToken);
    }
    return holder?.token;
  }

  release(owner: string): boolean {
    return this.extend(owner, 0) !== undefined;
  }

  /** Whether it was held. */
  break(): boolean {
    const wasHeld = this.holders.length > 0;
    this.#holders = [];
    this.#latest = undefined;
    this.#update();
    return wasHeld;
  }

  isValid(token: number): boolean {
    return this.holders.some((holder) => holder.token === token) || token === this.#latest;
  }

  /** Ends the leases that have expired, and serves the queue. */
  #update(): void {
    this.#holders = this.#holders.filter(({ endsAt }) => performance.now() < endsAt);
    for (const waiter of this.waiters) {
      if (!this.#admits(waiter.mode)) break;
      this.waiters.delete(waiter);
      waiter.onGrant(this.#grant(waiter));
    }
    clearTimeout(this.#timer);
    if (this.waiters.size > 0) {
      const ms = Math.min(...this.#holders.map(({ endsAt }) => endsAt)) - performance.now();
      this.#timer = setTimeout(() => this.#update(), Math.min(Math.ceil(ms), WAIT_MS)).unref();
    }
  }

  #admits(mode: Mode): boolean {
    const [first] = this.#holders;
    if (!first) return true;
    if (typeof mode === 'object') return typeof first.mode === 'object' && this.#holders.length < mode.limit;
    return mode === 'shared' && first.mode === 'shared';
  }

  #grant({ owner, ttl, mode }: Wanted): number {
    this.wasGranted = true;
    this.#latest = ++lastToken;
    this.#holders.push({ owner, mode, token: this.#latest, endsAt: performance.now() + ttl });
    return this.#latest;
  }
}
