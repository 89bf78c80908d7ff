// Uses all that `lockfence` exports. Arguments: the ports of three servers.
import assert from 'node:assert/strict';
import { once } from 'node:events';
import { Redis as Ioredis } from 'ioredis';
import type { Options, Redis, Value } from 'lockfence';
import { Fence, Fenced, Lock, Lockfence, LockHeld, LockLost, NoQuorum } from 'lockfence';
import { createClient } from 'redis';

const ports = process.argv.slice(2).map(Number);
const redis = await createClient({ url: `redis://127.0.0.1:${ports[0]}` }).connect();
const three = ports.map((port) => new Ioredis(port, '127.0.0.1'));
const clients: Redis[] = [redis, ...three.slice(0, 1)];
const defaults: Options = { ttl: 60_000, wait: 60_000, signal: new AbortController().signal };
const values: Value[] = ['text', Buffer.from('bytes'), 7];

for (const client of clients) {
  const locks = new Lockfence(client, defaults);
  const lock: Lock = await locks.acquire('lock');
  const { name, token, signal }: { name: string; token: number; signal: AbortSignal } = lock;
  assert(lock instanceof Lock && lock instanceof Fence);
  assert.deepEqual([name, typeof token, signal.aborted], ['lock', 'number', false]);
  for (const value of values) assert.equal(await lock.write('data', value, 'EX', 600), 'OK');
  assert.equal(await lock.write('data', 1, 'NX'), null);
  assert.equal(await lock.call('INCRBY', 'data', 3), 10);
  assert.equal(await lock.check(), undefined);
  assert.equal(await lock.extend(90_000), true);

  await assert.rejects(locks.acquire('lock', { wait: 0 }), LockHeld);
  await assert.rejects(locks.acquire('lock', { wait: -1 }), LockHeld);
  await assert.rejects(locks.acquire('lock', { wait: 20.5 }), { name: 'LockHeld' });
  await assert.rejects(locks.acquire('lock', { signal: AbortSignal.timeout(20) }), { name: 'TimeoutError' });
  const next: Promise<number> = locks.using('lock', { wait: Infinity, ttl: undefined }, (held) => held.token);
  assert.equal(await lock.release(), undefined);
  await lock.release();
  assert(!lock.signal.aborted);
  assert((await next) > token);
  await assert.rejects(lock.write('data', 0), Fenced);
  await assert.rejects(lock.check(), { name: 'Fenced' });

  {
    await using scoped = await locks.acquire('lock');
    await scoped.check();
  }
  const broken = locks.using('lock', { wait: 0 }, async (held) => {
    await Promise.all([once(held.signal, 'abort'), redis.sendCommand(['LOCK.BREAK', 'lock'])]);
    assert(held.signal.reason instanceof LockLost);
    assert.equal(await held.extend(60_000), false);
  });
  await assert.rejects(broken, { name: 'LockLost' });

  const refusal: unknown = await locks.acquire('data').catch((error) => error);
  assert(refusal instanceof NoQuorum && refusal instanceof AggregateError);
  assert.match(refusal.errors[0].message, /^WRONGTYPE/);
}

await new Lockfence(three).using('quorum', {}, async (lock) => {
  const fences: Fence[] = [await lock.fence(redis), await lock.fence(redis, 'named')];
  assert.equal(fences.map(({ name }) => name).join(), 'fence:quorum,named');
  for (const fence of fences) {
    assert(fence instanceof Fence);
    assert.equal(fence.token, lock.token);
    assert.equal(await redis.type(fence.name), 'fencemark');
    assert.equal(await fence.write('data', 1), 'OK');
    assert.equal(await fence.call('INCR', 'data'), 2);
    await fence.check();
  }
});

for (const Class of [LockHeld, LockLost, Fenced]) assert.equal(new Class('text').message, 'text');
assert.equal(new NoQuorum([], 'text').message, 'text');

redis.destroy();
for (const client of three) client.disconnect();
console.log('done');
