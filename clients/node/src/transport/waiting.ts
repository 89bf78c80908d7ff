// Requests that wait in a server's queue. Each blocks a connection, so they never go through the user's client.
import type { Driver, Words } from './driver.js';
import { Pool, type Pooled } from './pool.js';
import { codeOf } from './wire.js';

const CONNECTIONS_MAX = 48;

export interface Wait {
  readonly answer: Promise<unknown>;
  /** Closes the connection, unless the answer has come. */
  abandon(): void;
}

export interface WaitRequest {
  readonly key: string;
  readonly wait: Words;
  /** The same owner's requests without waiting. */
  readonly acquire: Words;
  readonly release: Words;
}

export class Waiting {
  readonly #driver: Driver;
  readonly #pool: Pool;
  /** Whether these connections are known to reach the client's database. A copy does not repeat a `SELECT`. */
  #isSameDatabase = false;

  constructor(driver: Driver) {
    this.#driver = driver;
    this.#pool = new Pool(driver, CONNECTIONS_MAX);
  }

  /** Whether a request has waited for this key in the last seconds. */
  isRecent(key: string): boolean {
    return this.#pool.hasServed(key);
  }

  /** Undefined if all connections are in use. */
  start(request: WaitRequest): Wait | undefined {
    const pooled = this.#pool.take(request.key);
    if (!pooled) return undefined;
    let isOpen = true;
    const end = (isReusable: boolean) => {
      if (!isOpen) return;
      isOpen = false;
      if (isReusable) this.#pool.giveBack(pooled);
      else this.#pool.close(pooled);
    };
    const answer = this.#ask(pooled, request, () => isOpen);
    answer.then(
      () => end(true),
      (error) => end(codeOf(error) === 'QUEUEFULL'),
    );
    return { answer, abandon: () => end(false) };
  }

  async #ask(pooled: Pooled, { key, wait, acquire, release }: WaitRequest, isOpen: () => boolean): Promise<unknown> {
    const token = await pooled.connection.send(wait);
    if (this.#driver.isClosed()) await pooled.connection.send(release); // The client no longer can.
    if (!isOpen() || !this.#pool.isCurrent(pooled)) throw new Error('the connection was given up');
    if (token === null || this.#isSameDatabase) return token;

    const confirmed = await this.#driver.send(key, acquire);
    if (Number(confirmed) !== Number(token)) {
      // Another database, or the lease has expired meanwhile. The attempt gives up this owner, and asks again.
      await pooled.connection.send(release);
      throw new Error('the client does not see the lease');
    }
    this.#isSameDatabase = true;
    return token;
  }
}
