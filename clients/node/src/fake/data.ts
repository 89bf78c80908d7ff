// The client that gets a fake's fenced writes.
import { SCRIPT } from '../api/script.js';
import { describeUnsupported } from '../transport/clients.js';
import { type Driver, flattened, type Value, type Words } from '../transport/driver.js';
import { type Redis, Server } from '../transport/server.js';
import { errorOf } from '../transport/wire.js';

export interface Data extends Pick<Driver, 'prefix' | 'convert'> {
  /** Whether a key is known to hold data. */
  has(key: string): Promise<boolean>;
  run(words: Words): Promise<unknown>;
  /** The commands of a transaction under the lock or fence `key`. */
  transact(key: string, commands: readonly Words[]): Promise<unknown[]>;
}

/** The commands that the module refuses, and the common ones that scripts may not run. */
const REFUSED =
  /^(LOCK\.|FENCE\.|WAIT|EVAL|FCALL|[PS]?(UN)?SUBSCRIBE$|(MULTI|EXEC|DISCARD|(UN)?WATCH|AUTH|CLIENT|CONFIG|QUIT|SCRIPT)$)/i;

export function dataOf(client: object | undefined): Data {
  if (client === undefined) {
    const remedy = 'give the fake a client, such as one of ioredis-mock';
    const refuse = () => Promise.reject(new TypeError(`a fenced write needs a place: ${remedy}`));
    return { prefix: '', has: async () => false, run: refuse, transact: refuse };
  }
  return describeUnsupported(client) === undefined ? dataOfServer(client as Redis) : dataOfMock(client);
}

/** What a client has in common with its duplicates: those of ioredis-mock share `data`, which includes the prefix. */
export function identityOf(client: object): object {
  return ('customCommands' in client && Reflect.get(client, 'data')) || client;
}

/** What all clients with the same data have in common: a server's address, or ioredis-mock's `context`. */
export function placeOf(client: object): unknown {
  if ('customCommands' in client) return Reflect.get(client, 'context');
  const name = describeUnsupported(client) === undefined ? Server.of(client as Redis).driver.name : '';
  return name.includes('/') ? name : undefined;
}

function dataOfServer(client: Redis): Data {
  const { driver, send } = Server.of(client);
  const isReady = () => Reflect.get(client, 'isReady') ?? Reflect.get(client, 'status') === 'ready';
  return {
    prefix: driver.prefix,
    convert: driver.convert,
    // Locks alone need no connection.
    has: async (key) => isReady() && Number(await send('ask', key, ['EXISTS', key]).catch(() => 0)) > 0,
    run: async ([command, ...args]) => send('write', String(args[0] ?? ''), [allowed(command), ...args]),
    // The real script, without a fence to check. Its one key only names the slot.
    async transact(key, commands) {
      const counted = commands.flatMap((words) => [words.length, ...words]);
      const replies = await send('write', key, ['EVAL', SCRIPT, 1, key, 'fence', 1, ...counted]);
      return (replies as unknown[]).slice(0, commands.length);
    },
  };
}

/** Mocks have a method for each command. They add their own prefix, and only `SET` comes with one. */
function dataOfMock(mock: object): Data {
  const prefix: string = Reflect.get(mock, 'options')?.keyPrefix ?? '';
  const methodOf = (command: string) => {
    const method = Reflect.get(mock, allowed(command).toLowerCase());
    if (typeof method !== 'function') throw new Error(`ERR unknown command ${JSON.stringify(command)}`);
    return method;
  };
  const run = async ([command, ...args]: Words) => {
    if (prefix) args[0] = String(args[0]).slice(prefix.length);
    const reply = await methodOf(command).apply(mock, args);
    // A hash arrives as a flat list.
    return reply?.constructor?.name === 'Object' ? Object.entries(reply).flat() : reply;
  };
  return {
    prefix,
    convert: 'customCommands' in mock ? flattened : (args) => args.flat() as Value[],
    has: async (key) => identityOf(mock) !== mock && Reflect.get(mock, 'data').has(key.slice(prefix.length)),
    run,
    async transact(_, commands) {
      for (const [command] of commands) methodOf(command);
      const replies: unknown[] = [];
      for (const words of commands)
        replies.push(await run(words).catch((error) => rethrowAt(replies.length + 1, error)));
      return replies;
    },
  };
}

function allowed(command: string): string {
  if (REFUSED.test(command)) throw new Error(`ERR a fenced write cannot run ${JSON.stringify(command)}`);
  return command;
}

function rethrowAt(number: number, error: unknown): never {
  if (number === 1) throw error;
  const place = `(command ${number} of the transaction; those before it have run)`;
  throw new Error(`PARTIAL ${number} ${errorOf(error).message} ${place}`, { cause: error });
}
