// Requests that wait in a server's queue. Each blocks a connection, so they never go through the user's client.
import { nextTurn } from '../builtins.js';
import { type Driver, ignore, type Send, type Words } from './driver.js';
import { Pool, type Pooled } from './pool.js';
import { codeOf } from './wire.js';

const CONNECTIONS_MAX = 48;

export interface Wait {
  /** Closes the connection, unless the answer has come. */
  abandon(): void;
}

export interface WaitRequest {
  readonly key: string;
  readonly owner: string;
  readonly words: Words;
  /** The same owner's requests without waiting. */
  wordsFor(kind: 'acquire' | 'release'): Words;
  /** What to send in place of `words` after this error, if anything. */
  wordsAfter(error: unknown): Words | undefined;
  onAnswer(answer: unknown): void;
  onError(error: unknown): void;
}

interface Blocked extends Wait {
  readonly request: WaitRequest;
  readonly pooled: Pooled;
  isOpen: boolean;
}

export class Waiting {
  readonly #driver: Driver;
  readonly #send: Send;
  readonly #pool: Pool;
  /** Whether these connections are known to reach the client's database. A copy does not repeat a `SELECT`. */
  #isSameDatabase = false;

  constructor(driver: Driver, send: Send) {
    this.#driver = driver;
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
    const wait: Blocked = { request, pooled, isOpen: true, abandon: () => this.#end(wait, false) };
    this.#ask(wait, request.words);
    return wait;
  }

  #ask(wait: Blocked, words: Words): void {
    wait.pooled.connection.send(words).then(
      (token) => this.#onAnswer(wait, token),
      (error) => {
        const other = words === wait.request.words && wait.request.wordsAfter(error);
        if (other) this.#ask(wait, other);
        else this.#fail(wait, error);
      },
    );
  }

  #onAnswer(wait: Blocked, token: unknown): void {
    if (token === null || !wait.isOpen) this.#succeed(wait, token);
    else if (!this.#pool.isCurrent(wait.pooled)) void this.#releaseStray(wait);
    else if (this.#isSameDatabase && !this.#driver.hasOwnWays?.()) this.#succeed(wait, token);
    else this.#checkDatabase(wait, token);
  }

  #checkDatabase(wait: Blocked, token: unknown): void {
    const { key, owner, wordsFor } = wait.request;
    this.#send('ask', key, wordsFor('acquire'), owner).then(
      (again) => {
        if (Number(again) !== Number(token)) return this.#releaseStray(wait);
        this.#isSameDatabase = true;
        return this.#succeed(wait, token);
      },
      (error) => this.#fail(wait, error),
    );
  }

  /** For a lease that the user's client does not reach: it is closed, or uses another server, database or key. */
  async #releaseStray(wait: Blocked): Promise<void> {
    wait.request.onError(new Error('the client has left the server that granted the lock'));
    // By then the attempt has given up this owner, or has got a lease for it and abandoned this connection.
    await nextTurn();
    if (wait.isOpen) await wait.pooled.connection.send(wait.request.wordsFor('release')).catch(ignore);
    this.#end(wait, false);
  }

  #succeed(wait: Blocked, token: unknown): void {
    this.#end(wait, true);
    wait.request.onAnswer(token);
  }

  #fail(wait: Blocked, error: unknown): void {
    this.#end(wait, codeOf(error) === 'QUEUEFULL');
    wait.request.onError(error);
  }

  #end(wait: Blocked, isReusable: boolean): void {
    if (!wait.isOpen) return;
    wait.isOpen = false;
    if (isReusable) this.#pool.giveBack(wait.pooled);
    else this.#pool.close(wait.pooled);
  }
}
