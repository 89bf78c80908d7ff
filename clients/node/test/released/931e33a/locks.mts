// What a program could rely on in this release: its writes are commands of its client. Arguments: the ports of three servers.
import assert from 'node:assert/strict';
import { type Command, Redis as Ioredis } from 'ioredis';
import { Lockfence } from 'lockfence';
import { FakeLockfence } from 'lockfence/testing';
import { createClient } from 'redis';

const [port] = process.argv.slice(2).map(Number) as [number];
const host = '127.0.0.1';
const seen: string[][] = [];

class Traced extends Ioredis {
  override sendCommand(command: Command, stream?: Parameters<Ioredis['sendCommand']>[1]): unknown {
    seen.push([command.name.toUpperCase(), ...command.args.map(String)]);
    return super.sendCommand(command, stream);
  }
}

const traced = new Traced({ host, port });
const pipelining = new Ioredis({ host, port, enableAutoPipelining: true });
const redis = await createClient({ socket: { host, port } }).connect();
const numbers = Array.from({ length: 40 }, (_, number) => String(number));

// Writes keep their order with the client's other commands.
const pushes = [
  { client: traced, push: (value: string) => traced.rpush('list', value) },
  { client: pipelining, push: (value: string) => pipelining.rpush('list', value) },
  { client: redis, push: (value: string) => redis.rPush('list', value) },
];
for (const { client, push } of pushes) {
  await redis.del('list');
  await new Lockfence(client).using('a', (lock) =>
    Promise.all(numbers.map((value, at) => (at % 2 ? push(value) : lock.call('RPUSH', 'list', value)))),
  );
  assert.deepEqual(await redis.lRange('list', 0, -1), numbers);
}

// A subclass sees each write with its token.
await new Lockfence(traced).using('b', async (lock) => {
  await Promise.all(numbers.map((value) => lock.write('key', value)));
  const writes = seen.filter(([name]) => name === 'FENCE.WRITE');
  assert.deepEqual(writes, numbers.map((value) => ['FENCE.WRITE', 'b', String(lock.token), 'key', value]));
});

// The stand-in's replies have the server's shape.
await new FakeLockfence(traced).using('faked', async (lock) => {
  await lock.call('HSET', 'hash', 'field', 'value');
  assert.deepEqual(await lock.call('HGETALL', 'hash'), ['field', 'value']);
});

redis.destroy();
for (const client of [traced, pipelining]) client.disconnect();
console.log('done');
