// Results that have run on a primary, and wait until its replicas have them. Each receipt has one CONFIRM under way, and
// the results for the next one gather here: a CONFIRM covers only what was answered before it was sent.
import { clearTimeout, setTimeout } from '../builtins.js';
import { Context } from '../context.js';
import { NO_ANSWER } from '../protocol/message.js';
import { ANSWER_MS } from '../protocol/timeout.js';
import { slotOf } from './cluster.js';
import type { Driver, Send, Words } from './driver.js';
import { errorOf, isErrorReply, isQueueFull, outcomeUnknown } from './wire.js';

/** CONFIRM ignores the token. */
const ANY_TOKEN = 1;
const SLOTS_TRIED = 3;

interface Result {
  readonly key: string;
  readonly isForData: boolean;
  readonly context: Context;
  resolve(): void;
  reject(error: unknown): void;
}

export class Receipts {
  readonly #driver: Driver;
  readonly #send: Send;
  readonly #gathered = new Map<string, Result[]>();

  constructor(driver: Driver, send: Send) {
    this.#driver = driver;
    this.#send = send;
  }

  /** Every failure means "may or may not have run". A result `isForData` has the user's timeout, and no other. */
  async confirm(key: string, receipt: string, isForData: boolean): Promise<void> {
    const timeout = isForData ? this.#driver.timeout : undefined;
    let timer: NodeJS.Timeout | undefined;
    try {
      await new Promise<void>((resolve, reject) => {
        if (timeout !== undefined) timer = setTimeout(() => reject(new Error('Command timed out')), timeout);
        const result = { key, isForData, context: new Context(), resolve, reject };
        const gathered = this.#gathered.get(receipt);
        if (gathered) gathered.push(result);
        else void this.#drain(receipt, [result]);
      });
    } catch (error) {
      throw outcomeUnknown(error, 'the replicas have not confirmed the change');
    } finally {
      clearTimeout(timer);
    }
  }

  async #drain(receipt: string, gathered: Result[]): Promise<void> {
    this.#gathered.set(receipt, gathered);
    // The other replies of the same packet join the first.
    await new Promise((resolve) => process.nextTick(resolve));
    while (gathered.length > 0) {
      const batch = gathered.splice(0);
      try {
        await this.#confirmByAny(batch, receipt, SLOTS_TRIED);
        for (const { resolve } of batch) resolve();
      } catch (error) {
        this.#onFailure(batch, receipt, error);
      }
    }
    this.#gathered.delete(receipt);
  }

  /** Writes outlast a silent server, as they do when they are held. They wait apart, so that they hold up no renewal. */
  #onFailure(batch: readonly Result[], receipt: string, error: unknown): void {
    const patient: Result[] = [];
    for (const result of batch) {
      if (result.isForData && error === NO_ANSWER.error) patient.push(result);
      else result.reject(error);
    }
    const [first] = patient;
    const confirmed = first?.context.run(() => this.#send('fence', first.key, wordsOf(first.key, receipt)));
    for (const { resolve, reject } of patient) confirmed?.then(resolve, reject);
  }

  /** A key only routes the CONFIRM. If its slot has moved, other keys still lead to the receipt's server. */
  async #confirmByAny(results: readonly Result[], receipt: string, tries: number): Promise<void> {
    const { key, context } = results.at(-1) as Result;
    try {
      await context.run(() => this.#ask(key, wordsOf(key, receipt)));
    } catch (error) {
      const mayHaveMoved = this.#driver.isCluster && errorOf(error).message.includes('from another primary');
      const slot = slotOf(key);
      const others = mayHaveMoved && tries > 1 ? results.filter((other) => slotOf(other.key) !== slot) : [];
      if (others.length === 0) throw error;
      await this.#confirmByAny(others, receipt, tries - 1);
    }
  }

  /** It travels like a lock request. So if the client's connection is silent or blocked, the repeat takes the detour. */
  async #ask(key: string, words: Words): Promise<unknown> {
    // A command behind QUIT makes the server reset the connection, which discards the replies that are on their way.
    if (this.#driver.isQuitting?.()) return this.#askApart(key, words);
    try {
      return await this.#send('ask', key, words);
    } catch (error) {
      if (isQueueFull(error) || (!isErrorReply(error) && this.#driver.isClosed())) return this.#askApart(key, words);
      if (error !== NO_ANSWER.error) throw error;
      return this.#send('ask', key, words);
    }
  }

  /** A program may quit its client right behind its writes, or fill its queue, and still expect their replies. */
  async #askApart(key: string, words: Words): Promise<unknown> {
    const connection = this.#driver.connect(key);
    const timer = setTimeout(() => connection.close(), ANSWER_MS);
    try {
      return await connection.send(words);
    } finally {
      clearTimeout(timer);
      connection.close();
    }
  }
}

function wordsOf(key: string, receipt: string): Words {
  return ['FENCE.CHECK', key, ANY_TOKEN, 'CONFIRM', receipt];
}
