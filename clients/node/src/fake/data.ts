// The client that gets a stand-in's fenced writes.
import { describeUnsupported } from '../transport/clients.js';
import type { Words } from '../transport/driver.js';
import { type Redis, Server } from '../transport/server.js';

export interface Data {
  /** What the library puts before keys. A mock adds its own prefix. */
  readonly prefix: string;
  run(words: Words): Promise<unknown>;
}

export function dataOf(client: object | undefined): Data {
  if (client === undefined) {
    const remedy = 'give the stand-in a client, such as one of ioredis-mock';
    return { prefix: '', run: () => Promise.reject(new TypeError(`a fenced write needs a place: ${remedy}`)) };
  }
  if (describeUnsupported(client) === undefined) {
    const server = Server.of(client as Redis);
    return { prefix: server.driver.prefix, run: (words) => server.send('write', String(words[1] ?? ''), words) };
  }
  return { prefix: '', run: async (words) => runOnMock(client, words) };
}

/** Mocks have a method for each command. */
function runOnMock(mock: object, [command, ...args]: Words): unknown {
  const method = Reflect.get(mock, command.toLowerCase());
  if (typeof method !== 'function') throw new Error(`ERR unknown command '${command}'`);
  return method.apply(mock, args);
}
