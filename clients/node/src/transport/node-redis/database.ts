// Which database a node-redis client uses. It shows this nowhere, and has no event for a change. So the server is asked
// once for each connection, and the client's methods that can select another database are wrapped.
import { warnOfDriver } from '../../warnings.js';
import { intercept } from '../driver.js';
import { codeOf } from '../wire.js';
import type { Client } from './client.js';

const databases = new WeakMap<Client, SelectedDatabase>();

export class SelectedDatabase {
  readonly #redis: Client;
  /** Undefined until the server has told it, or the client has selected one. */
  #number: number | undefined;
  #selections = 0;
  #isRefused = false;
  #question?: { readonly epoch: number; readonly answer: Promise<void> } | undefined;

  private constructor(redis: Client) {
    this.#redis = redis;
    this.#watch('sendCommand', ([words]) => (Array.isArray(words) && isSelect(words[0]) ? words[1] : undefined));
    this.#watch('_executeMulti', ([, database]) => database);
    this.#watch('_executePipeline', ([, database]) => database);
    this.#watch('reset', () => this.#configured);
  }

  /** All views of a client, such as those of `withAbortSignal`, inherit from `_self`. It is wrapped only once. */
  static of(view: Client): SelectedDatabase {
    const redis = view._self ?? view;
    const database = databases.get(redis) ?? new SelectedDatabase(redis);
    databases.set(redis, database);
    return database;
  }

  get number(): number {
    return this.#number ?? this.#configured;
  }

  /** Whether `number` is only a guess, because the server refuses to tell. */
  get isHidden(): boolean {
    return this.#number === undefined && this.#isRefused;
  }

  get #configured(): number {
    return this.#redis.options?.database ?? 0;
  }

  /** Asks the server, unless this connection has done so. */
  ask(): Promise<void> {
    const epoch = this.#redis.socketEpoch;
    if (this.#question !== undefined && this.#question.epoch === epoch) return this.#question.answer;
    const answer = this.#ask();
    this.#question = { epoch, answer };
    answer.catch(() => {
      this.#question = undefined;
    });
    return answer;
  }

  /** Waits for the server only if nothing is known: the client's connection may be silent. */
  async learn(): Promise<number> {
    const answer = this.ask();
    if (this.#number === undefined) await answer;
    return this.number;
  }

  async #ask(): Promise<void> {
    const selections = this.#selections;
    let info = '';
    try {
      info = String(await this.#redis.sendCommand(['CLIENT', 'INFO']));
    } catch (error) {
      // A proxy's refusal may have no code.
      if (codeOf(error) === undefined && !/unknown|unsupported/i.test(String(error))) throw error;
    }
    const digits = / db=(\d+)/.exec(info)?.[1];
    this.#isRefused = digits === undefined;
    if (digits !== undefined && selections === this.#selections) this.#number = Number(digits);
  }

  /** `databaseOf` finds the database that a call selects, if any. */
  #watch(name: string, databaseOf: (args: unknown[]) => unknown): void {
    if (!(name in this.#redis)) {
      warnOfDriver('node-redis', name, 'locks may not follow a change of the database');
      return;
    }
    intercept(this.#redis, name, (args, proceed: () => Promise<unknown>) => {
      const result = proceed();
      const database = databaseOf(args);
      if (database !== undefined) this.#onSelect(Number(database), result);
      return result;
    });
  }

  /** It counts from when it is sent, as it does for the client's later commands. */
  #onSelect(database: number, result: Promise<unknown>): void {
    const selection = ++this.#selections;
    this.#number = database;
    result.catch(() => {
      if (selection !== this.#selections) return;
      this.#number = undefined;
      this.#question = undefined;
      void this.ask();
    });
  }
}

function isSelect(command: unknown): boolean {
  return String(command).toUpperCase() === 'SELECT';
}
