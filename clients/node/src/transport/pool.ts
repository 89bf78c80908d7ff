// Connections for commands that block. They are reused, and closed when they are idle or lead to a former primary.
import { clearInterval, setInterval, setTimeout } from '../builtins.js';
import { background } from '../context.js';
import type { Connection, Driver } from './driver.js';

const SWEEP_EVERY_MS = 250;
const IDLE_SWEEPS = 12;
/** After the client has only reconnected, a WAIT has time to end: a waiter that disconnects loses its place. */
const RECONNECT_SWEEPS = 6;
/** The server needs a moment to notice a closed connection. Only this many are replaced before then. */
const CLOSING_MS = 500;
const CLOSING_MAX = 12;

export interface Pooled {
  readonly connection: Connection;
  /** Where the user's client sent `key` when this was opened. */
  readonly route: unknown;
  /** The key of its latest request. */
  key: string;
  staleSweeps: number;
}

export class Pool {
  readonly #driver: Driver;
  readonly #size: number;
  readonly #all = new Set<Pooled>();
  /** The latest is last, so that connections which are not needed stay idle. */
  #idle: { readonly pooled: Pooled; sweeps: number }[] = [];
  #closing = 0;
  #stopSweeping?: () => void;

  constructor(driver: Driver, size: number) {
    this.#driver = driver;
    this.#size = size;
  }

  /** Whether an idle connection was last used for this key. */
  hasServed(key: string): boolean {
    return this.#idle.some(({ pooled }) => pooled.key === key && this.isCurrent(pooled));
  }

  /** A connection to the primary of `key`; undefined if all are in use. */
  take(key: string): Pooled | undefined {
    const route = this.#driver.route(key);
    const pooled = this.#idle.findLast(
      (idle) => idle.pooled.route === route && !idle.pooled.connection.isClosed(),
    )?.pooled;
    if (pooled) {
      this.#unlist(pooled);
      pooled.key = key;
      return pooled;
    }
    if (this.#all.size + this.#closing >= this.#size + CLOSING_MAX) return undefined;
    if (this.#all.size >= this.#size && this.#idle[0]) this.close(this.#idle[0].pooled);
    return this.#all.size < this.#size ? this.#open(key, route) : undefined;
  }

  giveBack(pooled: Pooled): void {
    if (this.#all.has(pooled)) this.#idle.push({ pooled, sweeps: 0 });
  }

  close(pooled: Pooled): void {
    if (!this.#all.delete(pooled)) return;
    this.#unlist(pooled);
    pooled.connection.close();
    this.#closing++;
    setTimeout(() => this.#closing--, CLOSING_MS).unref();
    if (this.#all.size === 0) this.#stopSweeping?.();
  }

  /** Whether the user's client still goes to the same server. */
  isCurrent({ key, route }: Pooled): boolean {
    return !this.#driver.isClosed() && this.#driver.route(key) === route;
  }

  #unlist(pooled: Pooled): void {
    this.#idle = this.#idle.filter((idle) => idle.pooled !== pooled);
  }

  #open(key: string, route: unknown): Pooled {
    const pooled = { connection: this.#driver.connect(key), route, key, staleSweeps: 0 };
    if (this.#all.size === 0) {
      const unlisten = this.#driver.onClose(() => this.#sweep());
      const timer = background.run(() => setInterval(() => this.#sweep(), SWEEP_EVERY_MS).unref());
      this.#stopSweeping = () => {
        clearInterval(timer);
        unlisten();
      };
    }
    this.#all.add(pooled);
    return pooled;
  }

  #sweep(): void {
    // Keeps the sentinels watched during a long WAIT.
    this.#driver.isAtPrimary?.();
    const isAtOnce = this.#driver.isClosed() || this.#driver.isCluster || this.#driver.isAtPrimary;
    for (const pooled of this.#all)
      if (!this.isCurrent(pooled) && (isAtOnce || ++pooled.staleSweeps > RECONNECT_SWEEPS)) this.close(pooled);
    for (const idle of this.#idle) if (++idle.sweeps > IDLE_SWEEPS) this.close(idle.pooled);
  }
}
