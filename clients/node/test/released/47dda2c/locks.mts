// Uses what `lockfence` and `lockfence/sql` gained in this release. Arguments: the ports of three servers.
import assert from 'node:assert/strict';
import { Redis as Ioredis, ReplyError } from 'ioredis';
import type { Defaults, FenceOptions, LockInfo, ResumeOptions, Transaction, Writer } from 'lockfence';
import { Fenced, Lock, Lockfence, LockGroup, LockHeld, LockLost } from 'lockfence';
import { createTable, type SqlClient } from 'lockfence/sql';
import { createClient, ErrorReply } from 'redis';

const ports = process.argv.slice(2).map(Number);
const redis = await createClient({ url: `redis://127.0.0.1:${ports[0]}` }).connect();
const three = ports.map((port) => new Ioredis(port, '127.0.0.1'));
const [ioredis, other] = three as [Ioredis, Ioredis];
const defaults: Defaults = { name: 'web', ttl: 60_000, renew: true, minReplicas: 0, holdAtLeast: 0 };
const transfer = (tx: Transaction) => tx.call('DECRBY', 'a', 30).call('INCRBY', 'b', 30);

for (const [client, Refusal] of [[redis, ErrorReply], [ioredis, ReplyError]] as const) {
  await redis.flushAll();
  const locks = new Lockfence(client, defaults);
  const group: LockGroup = await locks.acquireAll(new Set(['y', 'x']));
  assert(group instanceof LockGroup && group.locks.every((lock) => lock instanceof Lock));
  assert.deepEqual(await group.transaction(transfer), [-30, 30]);
  assert.equal(await group.write('text', 'words'), 'OK');
  const half: unknown = await group.transaction((tx) => transfer(tx).call('INCR', 'text')).catch((error) => error);
  assert(half instanceof Refusal);
  assert.match((half as Error).message, /^ERR value is not .* \(command 3 of the transaction; those before it have run\)/);
  const writer: Writer = await group.fence(other, { expiry: 60_000 });
  assert.equal(await writer.call('SET', 'data', 1), 'OK');
  assert.equal(await group.extend(70_000), true);
  await group.release();
  assert.equal(await locks.usingAll(['x', 'y'], (all) => all.locks.length), 2);
  await assert.rejects(group.check(), Fenced);

  const readers = [await locks.acquire('r', { shared: true }), await locks.acquire('r', { shared: true, holder: 'me' })];
  const info: LockInfo | null = await locks.info('r');
  assert.deepEqual([info?.holder, info?.mode, info?.holders, info?.waiters], ['web', 'shared', 2, 0]);
  for (const reader of readers) await reader.release();
  await locks.using('s', { limit: 1 }, () => assert.rejects(locks.acquire('s', { limit: 1, wait: 0 }), LockHeld));
  await locks.using('cron', { holdAtLeast: 600_000 }, () => {});
  assert(((await locks.info('cron'))?.ttl ?? 0) > 500_000);

  const resumeOptions: ResumeOptions = { renew: false };
  const detached: string = await (await locks.acquire('job')).detach();
  const resumed = await locks.resume(detached, resumeOptions);
  assert(resumed.remaining > 0 && (await resumed.extend()));
  const fenceOptions: FenceOptions = { name: 'named', expiry: 60_000 };
  assert.equal((await (await resumed.fence(other, fenceOptions)).advance()).name, 'named');

  const statements: string[] = [];
  const sql: SqlClient = { query: async (text) => ({ rows: [statements.push(text)] }) };
  await createTable(sql);
  await resumed.fenceSql(sql);
  assert.match(statements.join(), /CREATE TABLE.*INSERT INTO lockfence_fences/s);
  await resumed.release();
  await assert.rejects(locks.resume(detached), LockLost);
}

// Locks and writes are in order with the client's own commands, and in the database that it has selected.
await redis.select(3);
await new Lockfence(redis).using('selected', async (lock) => {
  const [, , value] = await Promise.all([redis.set('n', 1), lock.call('INCR', 'n'), redis.get('n')]);
  assert.equal(value, '2');
});

const prefixed = ioredis.duplicate({ keyPrefix: 'app:' });
await new Lockfence(prefixed).using('order', async (lock) => {
  const fence = await lock.fence(prefixed);
  assert.equal(fence.name, 'fence:order');
  assert.equal(await fence.write('state', 'paid'), 'OK');
  assert.deepEqual([await prefixed.get('state'), await prefixed.type(fence.name)], ['paid', 'fencemark']);
});

redis.destroy();
for (const client of [...three, prefixed]) client.disconnect();
console.log('done');
