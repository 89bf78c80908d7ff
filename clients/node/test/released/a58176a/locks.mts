// What a program could rely on in this release: many requests share a confirmation. Arguments: the ports of three servers.
import assert from 'node:assert/strict';
import { setTimeout as sleep } from 'node:timers/promises';
import { Redis as Ioredis } from 'ioredis';
import { Fenced, Lockfence } from 'lockfence';
import { createClient } from 'redis';

const [port, replicaPort] = process.argv.slice(2).map(Number) as [number, number];
const host = '127.0.0.1';
const numbers = Array.from({ length: 200 }, (_, at) => at + 1);

const admin = new Ioredis({ host, port });
const repliesHeld = async () => Number(/replies_held_total:(\d+)/.exec(await admin.info('lockfence'))?.[1]);
const replica = new Ioredis({ host, port: replicaPort });
await admin.config('SET', 'repl-diskless-sync', 'no');
await replica.replicaof(host, port);
while (!(await replica.info('replication')).includes('master_link_status:up')) await sleep(10);
await admin.config('SET', 'lockfence.replica-wait-ms', 15_000);
while (!(await admin.info('lockfence')).includes('replica_wait_state:ok')) await sleep(10);

const clients = { a: new Ioredis({ host, port }), b: await createClient({ socket: { host, port } }).connect() };
for (const [name, client] of Object.entries(clients)) {
  const locks = new Lockfence(client, { ttl: 600_000 });
  const stale = await locks.using(name, (lock) => lock);
  const lock = await locks.acquire(name);

  // The results of a burst arrive in order, and few of its replies are held.
  const before = await repliesHeld();
  const counts: unknown[] = [];
  await Promise.all(numbers.map(async () => counts.push(await lock.call('INCR', `${name}:count`))));
  assert.deepEqual(counts, numbers);
  assert((await repliesHeld()) - before < numbers.length / 2);
  await Promise.all(numbers.map(() => assert.rejects(stale.write(`${name}:count`, 0), Fenced)));

  // A program may quit its client right behind its writes.
  const writes = Promise.all(numbers.map(() => lock.call('INCR', `${name}:last`)));
  const [last] = await Promise.all([writes, client.quit()]);
  assert.deepEqual(last, numbers);
}

await admin.config('SET', 'lockfence.replica-wait-ms', 0);
await replica.replicaof('NO', 'ONE');
for (const client of [admin, replica]) client.disconnect();
console.log('done');
