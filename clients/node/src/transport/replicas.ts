// Renewals that replicas must acknowledge: EXTEND, then WAIT on the same connection, because WAIT reports on the writes
// of its connection. Replicas get all writes in order, so one that has the EXTEND also has the grant before it.
import { clearTimeout, setTimeout } from '../builtins.js';
import { Context } from '../context.js';
import { ANSWER_MS } from '../protocol/timeout.js';
import type { Driver, Words } from './driver.js';
import { Pool } from './pool.js';

/** How long replicas may take. */
export const ACKNOWLEDGE_MS = 1000;

interface Renewal {
  readonly key: string;
  readonly words: Words;
  readonly replicas: number;
  readonly context: Context;
  resolve(answer: unknown): void;
  reject(error: unknown): void;
}

export class Replicas {
  readonly #driver: Driver;
  readonly #pool: Pool;
  /** WAIT blocks. So each primary has one batch under way, and the next one gathers here. */
  readonly #gathered = new Map<unknown, Renewal[]>();

  constructor(driver: Driver) {
    this.#driver = driver;
    this.#pool = new Pool(driver, Number.POSITIVE_INFINITY);
  }

  /** Resolves with the answer to `words`. Rejects if the lease was renewed, but too few replicas have it. */
  renew(key: string, words: Words, replicas: number): Promise<unknown> {
    return new Promise((resolve, reject) => {
      const route = this.#driver.route(key);
      const renewal = { key, words, replicas, context: new Context(), resolve, reject };
      const gathered = this.#gathered.get(route);
      if (gathered) gathered.push(renewal);
      else void this.#drain(route, [renewal]);
    });
  }

  async #drain(route: unknown, gathered: Renewal[]): Promise<void> {
    this.#gathered.set(route, gathered);
    while (gathered[0]) {
      const { key, context } = gathered[0];
      const batch = gathered.splice(0);
      await context
        .run(() => this.#send(key, batch))
        .catch((error) => {
          for (const { reject } of batch) reject(error);
        });
    }
    this.#gathered.delete(route);
  }

  async #send(key: string, batch: Renewal[]): Promise<void> {
    const pooled = this.#pool.take(key);
    if (!pooled) throw new Error('no connection is free');
    const timer = setTimeout(() => this.#pool.close(pooled), ACKNOWLEDGE_MS + ANSWER_MS).unref();
    try {
      const wanted = batch.reduce((most, { replicas }) => Math.max(most, replicas), 0);
      // The time limit counts from the latest answer, because a server may hold each of them.
      const send = (words: Words) => pooled.connection.send(words).finally(() => timer.refresh());
      const answers = batch.map(({ words, context, reject }) => context.run(() => send(words)).catch(reject));
      const acknowledged = Number(await pooled.connection.send(['WAIT', wanted, ACKNOWLEDGE_MS]));
      for (const [index, { replicas, resolve, reject }] of batch.entries()) {
        const answer = await answers[index];
        if (acknowledged >= replicas || Number(answer) === 0) resolve(answer);
        else reject(new Error(`${acknowledged} of ${replicas} replicas acknowledged the lease`));
      }
      this.#pool.giveBack(pooled);
    } catch (error) {
      this.#pool.close(pooled);
      throw error;
    } finally {
      clearTimeout(timer);
    }
  }
}
