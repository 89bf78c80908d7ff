// Notices a failover that a node-redis client has missed.
//
// The client listens to one sentinel. If that one hangs, the client stays with the old primary, and renews leases that
// the new one lets expire. The client does not show how to reach the other sentinels. But they announce their primary
// on every server that they monitor, every two seconds and at a failover. So this listens there while locks are in use.
import { clearInterval, setInterval } from '../builtins.js';

const CHANNEL = '__sentinel__:hello';
const TICK_MS = 250;
/** The watch ends after this many ticks without a request. Holders and waiters send one every second. */
const IDLE_TICKS = 20;

export interface Listening {
  /** `host:port` of the client's primary; undefined while it has none. */
  primary(): string | undefined;
  /** Listens at that server. Returns a function that ends this. */
  subscribe(channel: string, listener: (message: string) => void): () => void;
  /** Makes the client ask a sentinel. Its commands wait until one has answered. */
  rediscover(): void;
}

export class AnnouncementWatch {
  readonly #client: Listening;
  /** The epoch in which the client's server was announced as the primary, by the name of the group. */
  readonly #epochs = new Map<string, number>();
  #primary?: string;
  #unsubscribe?: () => void;
  #timer?: NodeJS.Timeout;
  #idleTicks = 0;

  constructor(client: Listening) {
    this.#client = client;
  }

  /** Starts the watch, or keeps it running. */
  use(): void {
    this.#idleTicks = 0;
    if (this.#timer) return;
    this.#timer = setInterval(() => this.#onTick(), TICK_MS).unref();
    this.#listenAt(this.#client.primary());
  }

  #onTick(): void {
    if (++this.#idleTicks <= IDLE_TICKS) {
      this.#listenAt(this.#client.primary());
      return;
    }
    clearInterval(this.#timer);
    this.#timer = undefined;
    this.#listenAt(undefined);
  }

  #listenAt(primary: string | undefined): void {
    if (primary === this.#primary) return;
    this.#primary = primary;
    this.#epochs.clear();
    this.#unsubscribe?.();
    this.#unsubscribe = primary ? this.#client.subscribe(CHANNEL, (message) => this.#onMessage(message)) : undefined;
  }

  /** Another address alone proves nothing: the sentinel may lag, or the client may map addresses. */
  #onMessage(message: string): void {
    const [name = '', host, port, epoch] = message.split(',').slice(-4);
    const known = this.#epochs.get(name);
    if (`${host}:${port}` === this.#client.primary()) this.#epochs.set(name, Math.max(known ?? 0, Number(epoch)));
    else if (known !== undefined && Number(epoch) > known) this.#client.rediscover();
  }
}
