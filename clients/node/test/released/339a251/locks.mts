// What a program could rely on in this release: writes do not wait for a later BLPOP. Arguments: the ports of three servers.
import assert from 'node:assert/strict';
import { setTimeout as sleep } from 'node:timers/promises';
import { Redis as Ioredis } from 'ioredis';
import { Lockfence } from 'lockfence';
import { createClient } from 'redis';

const [port, replicaPort] = process.argv.slice(2).map(Number) as [number, number];
const host = '127.0.0.1';
const numbers = Array.from({ length: 30 }, (_, at) => at + 1);

const admin = new Ioredis({ host, port });
const replica = new Ioredis({ host, port: replicaPort });
await admin.config('SET', 'repl-diskless-sync', 'no');
await replica.replicaof(host, port);
while (!(await replica.info('replication')).includes('master_link_status:up')) await sleep(10);
await admin.config('SET', 'lockfence.replica-wait-ms', 15_000);
while (!(await admin.info('lockfence')).includes('replica_wait_state:ok')) await sleep(10);

const clients = { a: new Ioredis({ host, port }), b: await createClient({ socket: { host, port } }).connect() };
for (const [name, client] of Object.entries(clients)) {
  const locks = new Lockfence(client, { ttl: 600_000 });
  await locks.using(name, async (lock) => {
    const writes = Promise.all(numbers.map(() => lock.call('INCR', `${name}:count`)));
    const job = client instanceof Ioredis ? client.blpop('jobs', 0) : client.blPop('jobs', 0);
    assert.deepEqual(await writes, numbers);
    await admin.rpush('jobs', 'next');
    assert(await job);
  });
  await assert.rejects(locks.acquire(`${name}:count`), /WRONGTYPE.*another name/);
  await client.quit();
}

await admin.config('SET', 'lockfence.replica-wait-ms', 0);
await replica.replicaof('NO', 'ONE');
for (const client of [admin, replica]) client.disconnect();
console.log('done');
