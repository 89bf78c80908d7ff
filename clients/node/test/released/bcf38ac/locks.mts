// What a program could rely on in this release: an observer hears of each wait and hold. Arguments: the ports of three servers.
import assert from 'node:assert/strict';
import { Redis as Ioredis } from 'ioredis';
import { type Defaults, type LockEvent, Lockfence, LockHeld, LockLost, type Observer } from 'lockfence';
import Redlock from 'lockfence/redlock';
import { FakeLockfence } from 'lockfence/testing';

const [port] = process.argv.slice(2).map(Number) as [number];
const redis = new Ioredis({ host: '127.0.0.1', port });

const events: LockEvent[] = [];
const observer: Observer = (event) => events.push(event);
const heard = () => events.splice(0).map(({ phase, names, outcome }) => `${phase} ${names.join('+')} ${outcome}`);
const defaults: Defaults = { observer, ttl: 600_000 };

for (const locks of [new Lockfence(redis, defaults), new FakeLockfence(undefined, defaults)]) {
  await locks.usingAll(['b', 'a'], async () => {
    await assert.rejects(locks.acquire('a', { wait: 0 }), LockHeld);
    await assert.rejects(locks.acquire('a', { signal: AbortSignal.timeout(1) }), { name: 'TimeoutError' });
  });
  assert(events.every(({ duration }) => duration >= 0));
  assert.deepEqual(heard(), ['wait a+b granted', 'wait a held', 'wait a cancelled', 'hold a+b released']);
}

const broken = new Lockfence(redis, defaults).using('c', () => redis.call('LOCK.BREAK', 'c'));
await assert.rejects(broken, LockLost);
assert(events.at(-1)?.error instanceof LockLost);
assert.deepEqual(heard(), ['wait c granted', 'hold c lost']);

await new Redlock([redis], { observer }).using(['d'], 600_000, async () => {});
assert.deepEqual(heard(), ['wait d granted', 'hold d released']);

redis.disconnect();
console.log('done');
