// The client that gets a stand-in's fenced writes.
import { describeUnsupported } from '../transport/clients.js';
import type { Words } from '../transport/driver.js';
import { type Redis, Server } from '../transport/server.js';

export interface Data {
  /** What the library puts before keys. A mock adds its own prefix. */
  readonly prefix: string;
  /** The prefix that a mock adds. */
  readonly ownPrefix?: string;
  run(words: Words): Promise<unknown>;
  /** As in COMMAND INFO: its number of words, or the least number if it is negative. Undefined if it is unknown. */
  arityOf(command: string): Promise<number | undefined>;
}

const ANY_ARITY = -1;

export function dataOf(client: object | undefined): Data {
  if (client === undefined) {
    const remedy = 'give the stand-in a client, such as one of ioredis-mock';
    const refuse = () => Promise.reject(new TypeError(`a fenced write needs a place: ${remedy}`));
    return { prefix: '', run: refuse, arityOf: refuse };
  }
  return describeUnsupported(client) === undefined ? dataOfServer(Server.of(client as Redis)) : dataOfMock(client);
}

/** What a client has in common with its duplicates: those of ioredis-mock share `data`, which includes the prefix. */
export function identityOf(client: object): object {
  return ('customCommands' in client && Reflect.get(client, 'data')) || client;
}

export function unknownCommand(command: string): Error {
  return new Error(`ERR unknown command ${JSON.stringify(command)}`);
}

function dataOfServer(server: Server): Data {
  return {
    prefix: server.driver.prefix,
    run: (words) => server.send('write', String(words[1] ?? ''), words),
    arityOf: (command) =>
      server.send('fence', '', ['COMMAND', 'INFO', command]).then(
        (answer) => {
          const [description] = answer as (unknown[] | null)[];
          return description ? Number(description[1]) : undefined;
        },
        () => ANY_ARITY,
      ),
  };
}

/** Mocks have a method for each command. */
function dataOfMock(mock: object): Data {
  const methodOf = (command: string) => Reflect.get(mock, command.toLowerCase());
  return {
    prefix: '',
    ownPrefix: Reflect.get(mock, 'options')?.keyPrefix,
    async run([command, ...args]) {
      if (typeof methodOf(command) !== 'function') throw unknownCommand(command);
      return methodOf(command).apply(mock, args);
    },
    arityOf: async (command) => (typeof methodOf(command) === 'function' ? ANY_ARITY : undefined),
  };
}
