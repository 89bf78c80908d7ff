// Keeps a client on the primary that its sentinels name.
//
// A primary that was replaced may hang, or accept writes for another ten seconds, and ioredis stays with it. So while
// locks are in use, this asks all sentinels, and makes the client reconnect. A connection of the library's own would
// not do: the holder would go on reading stale data through the client.
import { clearInterval, lookup, setInterval } from '../builtins.js';
import { type Address, type Connection, ignore } from './driver.js';
import { fieldsOf } from './wire.js';

const TICK_MS = 250;
/** The watch ends after this many ticks without a request. Holders and waiters send one every second. */
const IDLE_TICKS = 20;
/** A sentinel gets a new connection after this many ticks without an answer. */
const SILENT_TICKS = 12;
/** For one primary. The client may follow a sentinel that lags, or reach the primary under an address of its own. */
const RECONNECTS_MAX = 8;

export interface HostAndPort {
  readonly host: string;
  readonly port: number;
}

export interface Watched {
  /** The name by which the sentinels know the primary. */
  readonly name: string;
  readonly sentinels: readonly Address[];
  connectTo(sentinel: Address): Connection;
  /** The address under which the client reaches a server that the sentinels name. */
  translate(address: HostAndPort): HostAndPort;
  /** The IP address and port to which the client is connected. */
  peer(): HostAndPort | undefined;
  reconnect(): void;
  isClosed(): boolean;
  onClose(listener: () => void): () => void;
}

interface Primary extends HostAndPort {
  /** Rises with each failover. */
  readonly epoch: number;
  readonly ips: readonly string[];
}

interface Sentinel {
  readonly connection: Connection;
  /** The tick of the open question. After a failure it stays set, which pauses the questions. */
  askedAt?: number;
  primary?: Primary;
}

export class SentinelWatch {
  readonly #client: Watched;
  readonly #sentinels = new Map<Address, Sentinel>();
  #tick = 0;
  #usedAt = 0;
  #stop?: () => void;
  /** The highest epoch of a primary to which the client was connected. */
  #epoch = 0;
  #reconnects = { epoch: 0, count: 0 };

  constructor(client: Watched) {
    this.#client = client;
  }

  /** The client's server, by the name that the sentinels give it if they do: TLS checks that name. */
  get address(): HostAndPort | undefined {
    const peer = this.#client.peer();
    return (peer && this.#named().find((primary) => isAt(primary, peer))) ?? peer;
  }

  /** Starts the watch, or keeps it running. */
  use(): void {
    this.#usedAt = this.#tick;
    if (this.#stop || this.#client.isClosed()) return;
    const timer = setInterval(() => this.#onTick(), TICK_MS).unref();
    const unlisten = this.#client.onClose(() => this.#stop?.());
    this.#stop = () => {
      this.#stop = undefined;
      clearInterval(timer);
      unlisten();
      for (const { connection } of this.#sentinels.values()) connection.close();
      this.#sentinels.clear();
      this.#epoch = 0;
    };
    this.#askAll();
  }

  #onTick(): void {
    if (++this.#tick - this.#usedAt > IDLE_TICKS) {
      this.#stop?.();
      return;
    }
    this.#follow();
    this.#askAll();
  }

  #named(): Primary[] {
    return [...this.#sentinels.values()].flatMap(({ primary }) => primary ?? []);
  }

  /** Sentinels disagree for a moment, or while one is cut off. The highest epoch is right. */
  #follow(): void {
    const peer = this.#client.peer();
    const named = this.#named();
    const epoch = Math.max(this.#epoch, ...named.map((primary) => primary.epoch));
    const latest = named.filter((primary) => primary.epoch === epoch);
    if (!peer || latest.length === 0) return;
    if (latest.some((primary) => isAt(primary, peer))) {
      this.#epoch = epoch;
      this.#reconnects.count = 0;
      return;
    }
    if (this.#reconnects.epoch !== epoch) this.#reconnects = { epoch, count: 0 };
    if (this.#reconnects.count++ < RECONNECTS_MAX) this.#client.reconnect();
  }

  #askAll(): void {
    for (const address of this.#client.sentinels) {
      let sentinel = this.#sentinels.get(address);
      if (!sentinel || this.#tick - (sentinel.askedAt ?? this.#tick) > SILENT_TICKS) {
        sentinel?.connection.close();
        sentinel = { connection: this.#client.connectTo(address) };
        this.#sentinels.set(address, sentinel);
      }
      if (sentinel.askedAt === undefined) this.#ask(sentinel).catch(ignore);
    }
  }

  async #ask(sentinel: Sentinel): Promise<void> {
    const { connection, primary: known } = sentinel;
    sentinel.askedAt = this.#tick;
    // MASTER shows the new epoch at once, but the old address until the failover has ended. It may be forbidden.
    const [state, address] = await Promise.all([
      connection.send(['SENTINEL', 'MASTER', this.#client.name]).catch(ignore),
      connection.send(['SENTINEL', 'GET-MASTER-ADDR-BY-NAME', this.#client.name]),
    ]);
    if (!Array.isArray(address)) return;
    const { host, port } = this.#client.translate({ host: String(address[0]), port: Number(address[1]) });
    const peer = this.#client.peer();
    const isResolved = known?.host === host && peer && isAt(known, peer);
    const ips = isResolved ? known.ips : (await lookup(host, { all: true })).map((found) => found.address);
    sentinel.primary = { host, port: Number(port), ips, epoch: Number(fieldsOf(state)['config-epoch'] ?? 0) };
    sentinel.askedAt = undefined;
  }
}

function isAt(primary: Primary, peer: HostAndPort): boolean {
  return primary.port === peer.port && primary.ips.includes(peer.host);
}
