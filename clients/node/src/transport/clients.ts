// Which driver a user's client needs. A client that the library cannot use is refused at once.
import type { Driver } from './driver.js';
import { type Ioredis, ioredisDriver } from './ioredis/index.js';
import { type NodeRedis, nodeRedisDriver } from './node-redis/index.js';

/** A client of node-redis 5 or later, or of ioredis 5 or later. */
export type Redis =
  // biome-ignore lint/suspicious/noExplicitAny: the arguments differ between the drivers' classes and versions
  { call(command: string, ...args: any[]): Promise<unknown> } | { sendCommand(...args: any[]): Promise<unknown> };

const EXPECTED = 'expected a client of node-redis 5 or later, or of ioredis 5 or later';
const MULTI_DB =
  'a multi-database client, with which two processes can hold one lock on different servers. Use a client of one server, Sentinel group or cluster';

export function driverOf(redis: Redis): Driver {
  const unsupported = describeUnsupported(redis);
  if (unsupported) throw new TypeError(`${EXPECTED}, not ${unsupported}`);
  return 'call' in redis ? ioredisDriver(redis as Ioredis) : nodeRedisDriver(redis as NodeRedis);
}

/** Undefined for a client that is supported. */
export function describeUnsupported(redis: unknown): string | undefined {
  if (typeof redis === 'string') return 'its address';
  if (typeof redis !== 'object' || redis === null) return redis === null ? 'null' : typeof redis;
  const has = (...methods: string[]) => methods.every((method) => typeof Reflect.get(redis, method) === 'function');
  if (has('then')) return 'a promise of it';
  if ('customCommands' in redis) return "ioredis-mock: test with FakeLockfence from 'lockfence/testing'";
  if ('_mgr' in redis) return MULTI_DB;
  if (has('call') && 'options' in redis) return undefined;
  if (has('sendCommand', 'destroy')) return undefined;
  if (has('sendCommand', 'executeIsolated') || has('sendCommand', 'getSlotMaster')) return 'node-redis 4';
  if (has('send_command')) return 'node-redis 3 or a mock of it';
  if (has('send', 'connect') && 'bufferedAmount' in redis) return "Bun's own RedisClient";
  return `an object of the class ${redis.constructor?.name}. For tests, there is FakeLockfence in 'lockfence/testing'`;
}
