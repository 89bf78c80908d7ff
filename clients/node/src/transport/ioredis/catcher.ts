// Finds the library's commands in a client's `sendCommand`. A hook or an automatic pipeline may pass them on later, in
// another order, with other keys, or never.
//
// Requests with the same words cannot be told apart. So a command always keeps its own words and its own reply, and a
// write is expected until it has ended, also if a command was taken for it before.
import { intercept, type Ticket, type Value, type Words } from '../driver.js';

/** So many requests are compared with a command. Behind a hook that changes keys, none is the same. */
const CANDIDATES_MAX = 64;

export interface Command {
  readonly name: string;
  readonly args: Value[];
  getKeys(): readonly Value[];
}

export interface Request {
  readonly words: Words;
  readonly ticket: Ticket;
}

interface Client {
  readonly options: { readonly keyPrefix?: string };
  readonly sendCommand: unknown;
}

/** The open requests with one command name. */
interface Expected {
  readonly unseen: Set<Request>;
  readonly seenWrites: Set<Request>;
}

export class Catcher<Caught extends Command> {
  readonly wrapper: unknown;
  /** How many commands it has caught. */
  count = 0;
  readonly #prefix: string;
  readonly #expected = new Map<string, Expected>();
  /** The request whose call is on the stack. */
  #current: Request | undefined;

  constructor(
    redis: Client,
    /** Whether the program had replaced `sendCommand` before. */
    readonly wrapsHook: boolean,
    onCatch: (command: Caught, request: Request, send: () => Promise<unknown>) => Promise<unknown>,
  ) {
    this.#prefix = String(redis.options.keyPrefix ?? '');
    intercept(redis, 'sendCommand', ([command]: [Caught], send: () => Promise<unknown>) => {
      const request = this.#catch(command);
      return request ? onCatch(command, request, send) : send();
    });
    this.wrapper = redis.sendCommand;
  }

  /** Expects the request's command until the promise of `call` is settled. */
  async expect(request: Request, call: () => Promise<unknown>): Promise<unknown> {
    const name = request.words[0].toUpperCase();
    const expected = this.#expected.get(name) ?? { unseen: new Set(), seenWrites: new Set() };
    this.#expected.set(name, expected);
    expected.unseen.add(request);
    try {
      return await this.#within(request, call);
    } finally {
      expected.unseen.delete(request);
      expected.seenWrites.delete(request);
      if (expected.unseen.size + expected.seenWrites.size === 0) this.#expected.delete(name);
    }
  }

  expects(name: string): boolean {
    return this.#expected.has(name.toUpperCase());
  }

  #within(request: Request, call: () => Promise<unknown>): Promise<unknown> {
    this.#current = request;
    try {
      return call();
    } finally {
      this.#current = undefined;
    }
  }

  #catch(command: Command): Request | undefined {
    const expected = this.#expected.get(command.name.toUpperCase());
    // The library has set `toWritable` on a command that it has built, or that is sent again.
    const request = expected && !Object.hasOwn(command, 'toWritable') ? this.#closest(command, expected) : undefined;
    if (!expected || !request) return undefined;
    this.count++;
    expected.unseen.delete(request);
    if (request.ticket.kind === 'write' && isOwn(command.name)) expected.seenWrites.add(request);
    if (this.#prefix) this.#removePrefix(command);
    return request;
  }

  #closest(command: Command, { unseen, seenWrites }: Expected): Request | undefined {
    const current = this.#current && unseen.has(this.#current) ? [this.#current] : [];
    let closest: Request | undefined;
    let least = isOwn(command.name) ? Number.POSITIVE_INFINITY : 1;
    for (const requests of [current, unseen, seenWrites]) {
      let candidates = 0;
      for (const request of requests) {
        if (!mayBeOf(request.words, command)) continue;
        const differences = this.#differences(request.words, command);
        if (differences === 0) return request;
        if (differences < least) [closest, least] = [request, differences];
        if (++candidates >= CANDIDATES_MAX) break;
      }
    }
    return closest;
  }

  #differences([, ...words]: Words, { args }: Command): number {
    const isSame = (word: Value, arg: Value | undefined) =>
      arg === word || String(arg) === String(word) || String(arg) === this.#prefix + word;
    return Math.abs(words.length - args.length) + words.filter((word, at) => !isSame(word, args[at])).length;
  }

  /** The keys have their prefix already. ioredis has added it again to those that it knows, such as a script's. */
  #removePrefix(command: Command): void {
    const { args } = command;
    const first = firstKeyOf(command);
    for (let at = first; at < first + command.getKeys().length; at++) {
      const key = args[at];
      args[at] = Buffer.isBuffer(key)
        ? key.subarray(Buffer.byteLength(this.#prefix))
        : String(key).slice(this.#prefix.length);
    }
  }
}

/** The place of the first key among a command's arguments. */
export function firstKeyOf({ name }: Command): number {
  return isScript(name) ? 2 : 0;
}

/** Whether a script, an owner or a token shows that such a command is the library's, and not the program's. */
export function isOwn(name: string): boolean {
  return isScript(name) || name.includes('.');
}

function isScript(name: string): boolean {
  return /^EVAL/i.test(name);
}

/** A hook may have changed the keys, but not a script, an owner or a token. */
function mayBeOf(words: Words, command: Command): boolean {
  const at = isScript(command.name) ? 0 : 1;
  return String(command.args[at]) === String(words[at + 1]);
}
