// A driver whose private names have changed must not fail in silence.
import assert from 'node:assert/strict';
import { test } from 'node:test';
import { Lockfence } from 'lockfence';
import { host, ioredis, nodeRedis, serve, until, warningsOf } from './helpers.js';

async function assertOneWarning(t, pattern, work) {
  const warnings = warningsOf(t);
  await work();
  await until(() => warnings.some((text) => pattern.test(text)));
  await work();
  await new Promise(setImmediate);
  assert.equal(warnings.filter((text) => pattern.test(text)).length, 1);
}

const writeWith = (redis) => () => new Lockfence(redis).using('a', (lock) => lock.write('key', 1));

test('ioredis writes a command without its toWritable', async (t) => {
  const redis = await ioredis.single(t, await serve(t));
  const send = redis.sendCommand.bind(redis);
  redis.sendCommand = (command, ...rest) => Reflect.deleteProperty(command, 'toWritable') && send(command, ...rest);
  await assertOneWarning(t, /"toWritable".*may run twice/, writeWith(redis));
});

test('a hook on `call` passes a write to another client', async (t) => {
  const server = await serve(t);
  const [redis, other] = [await ioredis.single(t, server), await ioredis.single(t, server)];
  redis.call = other.call.bind(other);
  await assertOneWarning(t, /has not passed.*may run twice/, writeWith(redis));
});

test('ioredis hides its list of sentinels', async (t) => {
  const primary = await serve(t);
  const sentinel = await serve(t, { lines: [`sentinel monitor main ${host} ${primary.port} 1`], isSentinel: true });
  const redis = await ioredis.sentinel(t, [sentinel]);
  redis.connector.sentinelIterator = undefined;
  await assertOneWarning(t, /"sentinelIterator"/, writeWith(redis));
});

test('node-redis hides its key prefix', async (t) => {
  const redis = await nodeRedis.single(t, await serve(t), { keyPrefix: 'app:' });
  Object.defineProperty(redis, '_keyPrefix', { value: undefined });
  await assertOneWarning(t, /"_keyPrefix"/, writeWith(redis));
});

test("node-redis's Sentinel client cannot be steered", async (t) => {
  const primary = await serve(t);
  const sentinel = await serve(t, { lines: [`sentinel monitor main ${host} ${primary.port} 1`], isSentinel: true });
  const redis = await nodeRedis.sentinel(t, [sentinel]);
  const address = redis.getMasterNode();
  redis._self.getMasterNode = () => address;
  await assertOneWarning(t, /"RedisSentinelInternal"/, writeWith(redis));
});
