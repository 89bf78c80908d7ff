// A primary that holds its replies until the replicas have the change (lockfence.replica-wait-ms).
import assert from 'node:assert/strict';
import { describe, test } from 'node:test';
import { Lockfence, LockHeld } from 'lockfence';
import Redlock from 'lockfence/redlock';
import { burst } from './confirmations.js';
import {
  ALL_DRIVERS,
  DRIVERS,
  ioredis,
  serve,
  startReplicated,
  stat,
  timeoutOptions,
  times,
  until,
  waitersAt,
} from './helpers.js';

const IN_DOUBT = /may or may not have run/;

describe('a primary that waits for its replicas', { concurrency: true }, () => {
  test('a wait for a held lock that ends in a pause is an outage, which names the missing replica', async (t) => {
    const { primary, replica } = await startReplicated(t);
    const wait = 8000;
    const ways = {
      a: (redis) => new Lockfence(redis).acquire('a', { wait }),
      b: (redis) => new Lockfence(redis).acquire('b', { wait, shared: true }),
      c: (redis) => new Lockfence(redis).acquireAll(['c', 'd'], { wait }),
      'lockfence:{r}': (redis) =>
        new Redlock([redis], { retryCount: 1, retryDelay: wait })
          .acquire(['r'], 600_000)
          .catch(({ cause }) => Promise.reject(cause)),
    };
    const clients = await Promise.all(DRIVERS.map(({ single }) => single(t, primary)));
    for (const name of Object.keys(ways)) await primary.run(`LOCK.ACQUIRE ${name} other 600000`);
    await assert.rejects(new Lockfence(clients[0]).acquire('a', { wait: 50 }), LockHeld);

    const outage = { name: 'NoQuorum', message: new RegExp(`NOREPLICAS.*:${replica.port}`) };
    const waits = clients.flatMap((redis) => Object.values(ways).map((way) => assert.rejects(way(redis), outage)));
    for (const name of Object.keys(ways)) await until(async () => (await waitersAt(primary, name)) === clients.length);
    await replica.run('REPLICAOF NO ONE');
    await until(async () => /replica_wait_state:paused/.test(await primary.run('INFO lockfence')));
    for (const name of Object.keys(ways)) await primary.run(`LOCK.RELEASE ${name} other`);
    await Promise.all(waits);
  });

  test('transactions are confirmed, and their receipts are not shown', async (t) => {
    const { primary, replica } = await startReplicated(t);
    for (const { name, single } of ALL_DRIVERS) {
      const redis = await single(t, primary);
      await new Lockfence(redis).usingAll(['a', 'b'], async (both) => {
        for (const [index, writer] of [both, await both.fence(redis)].entries()) {
          assert.deepEqual(await writer.transaction((tx) => tx.call('INCR', name)), [index + 1]);
          assert.equal(await replica.run(`GET ${name}`), `${index + 1}`);
          await writer.check();
        }
      });
    }
  });

  for (const [kind, write] of Object.entries({
    write: (lock, key) => lock.call('INCR', key),
    transaction: (lock, key) => lock.transaction((tx) => tx.call('INCR', key)),
  })) {
    test(`an unconfirmed ${kind} is in doubt and runs once, and holders and waiters outlast the pause`, async (t) => {
      const { primary, replica, isIn } = await startReplicated(t);
      const users = await times(ALL_DRIVERS.length, async (index) => {
        const { name, single } = ALL_DRIVERS[index];
        const locks = new Lockfence(await single(t, primary), { ttl: 600_000 });
        const user = { name, lock: await locks.acquire(name), next: locks.acquire(name) };
        await until(() => waitersAt(primary, name));
        return user;
      });
      replica.freeze();
      const frozenAt = performance.now();
      await Promise.all(users.map(({ name, lock }) => assert.rejects(write(lock, `${name}:n`), IN_DOUBT)));
      await until(() => isIn('paused'));
      // Longer than the server keeps a place that is not renewed.
      await until(() => performance.now() > frozenAt + 5000);
      replica.thaw();
      await until(() => isIn('ok'));
      for (const { name, lock, next } of users) {
        assert.equal(await primary.run(`GET ${name}:n`), '1');
        const [waiter] = (await primary.run(`LOCK.INFO ${name} FULL`))['waiter-list'];
        assert(waiter['waited-ms'] > 5000, `${name} has waited ${waiter['waited-ms']} ms`);
        await until(() => lock.extend());
        await lock.release();
        await (await next).release();
      }
    });
  }

  for (const { name, single } of DRIVERS) {
    test(`${name}: UNCONFIRMED leaves a write in doubt, and its connection open`, async (t) => {
      const { primary, replica } = await startReplicated(t);
      const redis = await single(t, primary);
      const lock = await new Lockfence(redis).acquire('a', { ttl: 600_000 });
      const connections = async () => (await primary.run('CLIENT LIST TYPE normal')).match(/^id=\d+/gm);
      const before = await connections();
      replica.freeze();
      const error = await lock.call('INCR', 'count').catch((error) => error);
      assert.match(error.message, IN_DOUBT);
      assert.match(error.cause.message, /^UNCONFIRMED/);
      assert.equal(await primary.run('GET count'), '1');
      assert.deepEqual((await connections()).slice(0, before.length), before);
    });

    test(`${name}: an UNCONFIRMED grant is released if the acquire gives up, and kept if it waits`, async (t) => {
      const { primary, replica, isIn } = await startReplicated(t);
      const locks = new Lockfence(await single(t, primary), { ttl: 600_000 });
      const unconfirmed = () => stat(primary, 'lockfence_replies_unconfirmed_total');
      replica.freeze();
      await assert.rejects(locks.acquire('a', { wait: 0 }), { name: 'NoQuorum' });
      await until(async () => (await unconfirmed()) === 1);
      await until(async () => (await primary.run('LOCK.INFO a'))?.state !== 'held');
      // INFO shows the pause a moment after the error. An 'ok' from before it does not mean that the replica has caught up.
      await until(() => isIn('paused'));
      replica.thaw();
      await until(() => isIn('ok'));

      replica.freeze();
      const waiting = locks.acquire('b', { wait: 60_000 });
      await until(async () => (await unconfirmed()) === 2);
      const { token } = await primary.run('LOCK.INFO b');
      replica.thaw();
      assert.equal(String((await waiting).token), String(token));
    });
  }

  test("a holder's background checks do not wait for replicas", async (t) => {
    const { primary } = await startReplicated(t);
    const locks = new Lockfence(await ioredis.single(t, primary), { ttl: 3_600_000 });
    await times(100, (index) => locks.acquire(`a${index}`));
    const held = await stat(primary, 'lockfence_replies_held_total');
    await until(async () => (await stat(primary, 'cmdstat_fence.check')) >= 100);
    assert.equal(await stat(primary, 'lockfence_replies_held_total'), held);
  });
});

test("the client's WAIT covers a fenced write", async (t) => {
  const { primary, replica } = await startReplicated(t);
  await primary.run('CONFIG SET lockfence.replica-wait-ms 0');
  for (const { name, single } of DRIVERS) {
    const redis = await single(t, primary, timeoutOptions(60_000));
    const lock = await new Lockfence(redis).acquire(name, { ttl: 600_000 });
    await until(async () => (await redis.wait(1, 1000)) === 1);
    replica.freeze();
    await lock.write('paid', name);
    assert.equal(await redis.wait(1, 100), 0);
    replica.thaw();
  }
});

test('a user without +fence.check has its bursts served if the server does not wait for replicas', async (t) => {
  const server = await serve(t);
  await server.run('ACL SETUSER worker on >secret ~* +@all -fence.check');
  for (const { name, single } of DRIVERS) {
    const locks = new Lockfence(await single(t, server, { username: 'worker', password: 'secret' }), { ttl: 600_000 });
    const counts = await times(50, (at) => locks.using(`${name}${at}`, (lock) => lock.call('INCR', `${name}:n`)));
    assert.equal(new Set(counts).size, 50);
  }
});

test('bursts share their round trips once the setting is turned on', async (t) => {
  const { primary, isIn } = await startReplicated(t);
  await primary.run('CONFIG SET lockfence.replica-wait-ms 0');
  const lock = await new Lockfence(await ioredis.single(t, primary)).acquire('a', { ttl: 600_000 });
  await burst(lock);
  await primary.run('CONFIG SET lockfence.replica-wait-ms 15000');
  await until(() => isIn('ok'));
  await until(async () => {
    const before = await stat(primary, 'lockfence_replies_held_total');
    await burst(lock, 'count', 100);
    return (await stat(primary, 'lockfence_replies_held_total')) - before < 50;
  });
});
