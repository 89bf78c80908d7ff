// `lockfence/redlock` in the place of `redlock`, and beside it.
import assert from 'node:assert/strict';
import { spawnSync } from 'node:child_process';
import { after, before, test } from 'node:test';
import { setTimeout as sleep } from 'node:timers/promises';
import { Redis } from 'ioredis';
import { createClient } from 'redis';
import OldRedlock from 'redlock';
import { LockLost } from 'lockfence';
import Redlock, { ExecutionError, Fenced, Lock, ResourceLockedError } from 'lockfence/redlock';
import { ioredis, serve, stat, until } from './helpers.js';
import { startServer } from './servers.js';

let server, redis, redlock;
before(async () => {
  server = await startServer();
  redis = new Redis(server.port);
  redlock = new Redlock([redis]);
});
after(() => (redis.disconnect(), server.stop()));

const once = { retryCount: 0 };

test('acquire, extend and release', async () => {
  let lock = await redlock.acquire(['a'], 2000);
  await assert.rejects(redlock.acquire(['a'], 500, once), ExecutionError);
  lock = await lock.extend(60_000);
  assert(lock.expiration > Date.now() + 50_000);
  await sleep(2100);
  await assert.rejects(redlock.acquire(['a'], 500, once), ExecutionError);
  await lock.release();
  await assert.rejects(lock.release(), ExecutionError);
  await (await redlock.acquire(['a'], 5000, once)).release();
});

test('a lock that is not extended expires', async () => {
  const lock = await redlock.acquire(['expiring'], 1500);
  await (await redlock.acquire(['expiring'], 5000, { retryCount: -1 })).release();
  await assert.rejects(lock.extend(300), ExecutionError);
  await assert.rejects(lock.release(), ExecutionError);
});

test('a lock that is released while it is extended stays released', async () => {
  const lock = await new Redlock([redis], { redlockKeys: false }).acquire(['extended'], 5000);
  await Promise.all([assert.rejects(lock.extend(5000), /expired/), lock.release()]);
});

test('several resources: all or none, and never a deadlock', async () => {
  const lock = await redlock.acquire(['y'], 5000);
  await assert.rejects(redlock.acquire(['x', 'y', 'z'], 5000, once), ExecutionError);
  await (await redlock.acquire(['x', 'z'], 5000, once)).release();
  await lock.release();
  const work = (resources) => redlock.using(resources, 60_000, { retryCount: -1 }, async () => sleep(5));
  await Promise.all(Array.from({ length: 20 }, (_, i) => work(i % 2 ? ['x', 'y'] : ['y', 'x'])));
});

test('using: the lock outlives its duration, and the signal tells when it is lost', async () => {
  assert.equal(
    await redlock.using(['long'], 2000, async (signal) => {
      await sleep(2500);
      await assert.rejects(redlock.acquire(['long'], 700, once), ExecutionError);
      return signal.aborted;
    }),
    false,
  );
  const lost = redlock.using(['long'], 2000, async (signal) => {
    await server.run('LOCK.BREAK lockfence:{long}');
    await until(() => signal.aborted);
    throw signal.error;
  });
  await assert.rejects(lost, LockLost);
});

test('using: a lock that is lost while redlock still has its key', async () => {
  await redis.set('late', 'an old process');
  const lost = redlock.using(['late'], 60_000, { retryCount: 50 }, async (signal) => {
    for (let i = 0; !signal.aborted && i < 100; i++) await sleep(100);
    throw signal.error;
  });
  await until(() => redis.exists('lockfence:{late}'));
  await server.run('LOCK.BREAK lockfence:{late}');
  await Promise.all([redis.pexpire('late', 1300), assert.rejects(lost, LockLost)]);
});

test('lock.write refuses a holder that was paused for too long', async () => {
  const lock = await redlock.acquire(['paused', 'other'], 1500);
  assert.equal(await lock.write('paused', '{paused}:state', 1), 'OK');
  spawnSync('sh', ['-c', `sleep 1.6; redis-cli -p ${server.port} LOCK.ACQUIRE lockfence:{paused} another 30000`]);
  await assert.rejects(lock.write('paused', '{paused}:state', 2), Fenced);
  await assert.rejects(lock.write('unknown', 'state', 2), /not on unknown/);
  assert.equal(await redis.get('{paused}:state'), '1');
});

test('a failure is an error event, too, and says who voted how', async (t) => {
  const events = [];
  const record = (error) => events.push(error);
  redlock.on('error', record);
  t.after(() => redlock.off('error', record));
  const lock = await redlock.acquire(['event'], 5000);
  const error = await redlock.acquire(['event'], 5000, once).catch((error) => error);
  assert(events[0] instanceof ResourceLockedError);
  assert.equal((await error.attempts[0]).votesAgainst.get(redis), events[0]);
  await lock.release();
});

test('a rolling change: old and new processes keep each other out, until redlockKeys is false', async () => {
  const old = new OldRedlock([redis], { retryCount: 0 });
  const theirs = await old.acquire(['shared', 'more'], 5000);
  await assert.rejects(redlock.acquire(['shared'], 5000, once), ExecutionError);
  const waiting = redlock.acquire(['more', 'shared'], 5000);
  await sleep(100);
  await theirs.release();
  const ours = await waiting;
  await assert.rejects(old.acquire(['shared'], 5000));
  await ours.release();
  await (await old.acquire(['shared'], 5000)).release();

  const later = new Redlock([redis], { redlockKeys: false });
  const lock = await later.acquire(['shared'], 5000);
  assert.equal(await redis.exists('shared'), 0);
  await lock.release();
});

test('three servers, and node-redis', async (t) => {
  const servers = await Promise.all([startServer(), startServer(), startServer()]);
  const clients = await Promise.all(servers.map(({ url }) => createClient({ url }).connect()));
  t.after(async () => {
    clients.forEach((client) => client.destroy());
    await Promise.all(servers.map((server) => server.stop()));
  });
  const redlock = new Redlock(clients);
  const lock = await redlock.acquire(['a', 'b'], 5000);
  await assert.rejects(redlock.acquire(['b'], 5000, once), ExecutionError);
  servers[0].freeze();
  await lock.release();
  await redlock.using(['a', 'b'], 5000, async () => {});
  servers[0].thaw();
});

test('locks that are left to expire send nothing until someone can observe a loss', async (t) => {
  const server = await serve(t);
  const redlock = new Redlock([await ioredis.single(t, server)]);
  const take = (...resources) => redlock.acquire(resources, 600_000);
  const [heard, polled, written, released] = await Promise.all([take('a'), take('b'), take('c', 'd'), take('e')]);
  const extended = await (await take('f')).extend(600_000);
  const original = await take('g');
  await new Lock(redlock, ['g'], original.value, [], original.expiration).extend(600_000);

  await server.run('CONFIG RESETSTAT');
  await redlock.using(['h'], 600_000, async () => {
    // The second check of this lock is due after the first of all the others.
    await until(async () => (await stat(server, 'cmdstat_fence.check')) >= 2);
    assert.equal(await stat(server, 'cmdstat_fence.check'), 2);
  });

  for (const resource of 'abcef') await server.run(`LOCK.BREAK lockfence:{${resource}}`);
  const { signal } = heard.held.get('a');
  await until(() => signal.aborted && polled.held.get('b').remaining === 0);
  await assert.rejects(written.write('c', 'key', 1), Fenced);
  await assert.rejects(released.release(), ExecutionError);
  await assert.rejects(extended.extend(1000), ExecutionError);
});
