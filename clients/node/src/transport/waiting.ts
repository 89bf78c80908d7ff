// Requests that wait in a server's queue. Each blocks a connection, so they never go through the user's client.
import { nextTurn } from '../builtins.js';
import { type Connection, type Driver, ignore, type Send, type Words } from './driver.js';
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
  readonly owner: string;
  /** Sends the request that waits. */
  wait(connection: Connection): Promise<unknown>;
  /** The same owner's requests without waiting. */
  readonly acquire: Words;
  readonly release: Words;
}

/** A lease that the user's client does not reach: it is closed, or uses another server or database. */
class StrayGrant extends Error {}

export class Waiting {
  readonly #send: Send;
  readonly #pool: Pool;
  /** Whether these connections are known to reach the client's database. A copy does not repeat a `SELECT`. */
  #isSameDatabase = false;

  constructor(driver: Driver, send: Send) {
    this.#send = send;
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
    const onError = async (error: unknown) => {
      if (error instanceof StrayGrant) {
        // By then the attempt has given up this owner, or has got a lease for it and abandoned this connection.
        await nextTurn();
        if (isOpen) await pooled.connection.send(request.release).catch(ignore);
      }
      end(codeOf(error) === 'QUEUEFULL');
    };
    const answer = this.#ask(pooled, request, () => isOpen);
    answer.then(() => end(true), onError);
    return { answer, abandon: () => end(false) };
  }

  async #ask(pooled: Pooled, { key, owner, wait, acquire }: WaitRequest, isOpen: () => boolean): Promise<unknown> {
    const token = await wait(pooled.connection);
    if (token === null || !isOpen()) return token;
    if (!this.#pool.isCurrent(pooled)) throw new StrayGrant();
    if (!this.#isSameDatabase && Number(await this.#send('ask', key, acquire, owner)) !== Number(token))
      throw new StrayGrant();
    this.#isSameDatabase = true;
    return token;
  }
}
