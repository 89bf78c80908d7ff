// Compiled, not run: every kind of client fits, and `await using` works.
import { FakeLockfence, FakeRedlock } from 'lockfence/testing';
import { Cluster, Redis } from 'ioredis';
import { createClient, createClientPool, createCluster, createSentinel } from 'redis';
import { Lockfence, type Lock, type LockEvent } from 'lockfence';
import { createTable } from 'lockfence/sql';
import type { Pool } from 'pg';
import Redlock from 'lockfence/redlock';

const redis = createClient();
new Lockfence(redis, { ttl: 10_000 });
new Lockfence([
  createClientPool(),
  createCluster({ rootNodes: [] }),
  createSentinel({ name: 'main', sentinelRootNodes: [] }),
]);
new Lockfence([new Redis(), new Cluster([])]);
// @ts-expect-error: not a client
new Lockfence({ host: 'localhost' });

export async function count(locks: Lockfence, lock: Lock): Promise<number> {
  await using other = await locks.acquire('other', { wait: 0, signal: lock.signal });
  await locks.resume(await lock.detach({ ttl: 600_000 }));
  const fence = await other.fence(redis);
  await fence.call('HSET', 'hash', 'field', 1);
  return locks.using('name', {}, async ({ token }) => token);
}

export async function transfer(locks: Lockfence, pool: Pool): Promise<unknown[]> {
  await createTable(pool);
  await locks.using('a', async (lock) => lock.fenceSql(await pool.connect()));
  await using both = await locks.acquireAll(['a', 'b'], { holdAtLeast: 1000 });
  return both.transaction((tx) => tx.call('DECRBY', 'a', 30).write('b', 30));
}

export const length: Promise<number> = new Redlock([new Redis()]).using(
  ['a'],
  5000,
  { retryCount: 3 },
  async (signal, lock) => {
    if (signal.aborted) throw signal.error;
    await lock.write('a', 'key', 'value', 'EX', 60);
    return lock.resources.length;
  },
);

const observer = ({ phase, outcome, duration }: LockEvent) => console.log(`${phase} ${outcome}`, duration.toFixed());
new Lockfence(redis, { observer });
new Redlock([new Redis()], { observer, retryCount: 3 });
// @ts-expect-error: only a client has an observer
void new Lockfence(redis).acquire('a', { observer });

export const fake: Lockfence = new FakeLockfence({}, { maxHold: 1000 });
export const wasHeld: boolean = new FakeRedlock().breakLock('a');

export async function withUndefined(locks: Lockfence, wait?: number, signal?: AbortSignal, name?: string) {
  const lock = await locks.acquire('a', { wait, signal, holder: name });
  await lock.fence(redis, { name, expiry: wait });
  return new Lockfence(redis, { name, ttl: wait }).resume(await lock.detach(), { maxHold: wait });
}
