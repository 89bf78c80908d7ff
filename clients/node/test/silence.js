// The user's connection breaks, or stays silent as after a partition, and later delivers what was sent.
import assert from 'node:assert/strict';
import { Lockfence, NoQuorum } from 'lockfence';
import { serve, socketTimeoutOptions, startProxy, stat, timeoutOptions, until } from './helpers.js';

async function start(t, driver, options) {
  const server = await serve(t);
  const proxy = await startProxy(t, server);
  const redis = await driver.single(t, proxy, typeof options === 'function' ? options(proxy) : options);
  return { server, proxy, redis, locks: new Lockfence(redis) };
}

/** `test` declares a test. */
export function testSilence(test, driver) {
  const { name } = driver;

  test(`${name}: locks work while it is silent, and its late requests undo nothing`, async (t) => {
    const { server, proxy, redis, locks } = await start(t, driver);
    const cron = await locks.acquire('cron', { holdAtLeast: 600_000 });
    const deliver = proxy.stall();
    const users = redis.incr('users');
    await Promise.all([until(() => cron.extend()), locks.using('a', () => {})]);
    await cron.release();
    deliver();
    assert.equal(await users, 1);
    await redis.ping();
    assert.equal((await server.run('LOCK.INFO a')).state, 'free');
    assert((await server.run('LOCK.INFO cron'))['ttl-ms'] > 500_000);
  });

  test(`${name}: a write stays behind an earlier one that is stuck`, async (t) => {
    const { server, proxy, locks } = await start(t, driver);
    const lock = await locks.acquire('a');
    const deliver = proxy.stall();
    const first = lock.write('state', 'first');
    await until(() => lock.extend());
    const second = lock.write('state', 'second');
    await until(() => lock.extend());
    deliver();
    await Promise.all([first, second]);
    assert.equal(await server.run('GET state'), 'second');
  });

  test(`${name}: locks follow a switch behind one address, although the old server answers on`, async (t) => {
    const { server, proxy, locks } = await start(t, driver);
    await locks.using('a', () => {});
    const successor = await serve(t);
    await server.run(`REPLICAOF 127.0.0.1 ${successor.port}`);
    proxy.server = successor;
    await locks.acquire('a', { wait: 60_000 });
    assert.equal((await successor.run('LOCK.INFO a')).state, 'held');
  });

  test(`${name}: a request that was given up does not leave the offline queue`, async (t) => {
    const { server, redis, locks } = await start(t, driver, { maxRetriesPerRequest: null });
    await server.run('CONFIG SET maxclients 1');
    await server.run('CLIENT KILL TYPE normal');
    await until(() => redis.status !== 'ready' && !redis.isReady);
    await assert.rejects(locks.acquire('a', { wait: 0 }), NoQuorum);
    await assert.rejects(locks.info('a'), NoQuorum);
    await server.run('CONFIG SET maxclients 100');
    await until(() => redis.ping().catch(() => false));
    assert.equal(await stat(server, 'cmdstat_lock.acquire'), 0);
  });
}

export function testTimeouts(test, driver) {
  const { name } = driver;

  test(`${name}: a write that has timed out runs before the client's later commands`, async (t) => {
    const { proxy, redis, locks } = await start(t, driver, timeoutOptions(3000));
    const lock = await locks.acquire('a');
    const deliver = proxy.stall();
    await assert.rejects(lock.call('INCRBY', 'paid', 30), /timed out.*may or may not have run/);
    await until(() => lock.extend());
    const paid = redis.get('paid');
    deliver();
    assert.deepEqual([await paid, proxy.resets], ['30', 0]);
  });

  test(`${name}: with a socket timeout, a write that has timed out is discarded`, async (t) => {
    const { server, proxy, locks } = await start(t, driver, (at) => socketTimeoutOptions(at, 3000));
    const lock = await locks.acquire('a');
    await lock.call('INCRBY', 'paid', 0);
    const deliver = proxy.stall();
    await assert.rejects(lock.call('INCRBY', 'paid', 30), /timed out/);
    // The locks' connection has been reset before.
    const { resets } = proxy;
    await until(() => proxy.resets > resets);
    deliver();
    await Promise.all([lock.call('INCRBY', 'paid', 30), lock.release()]);
    assert.equal(await server.run('GET paid'), '30');
  });
}

export function testLostReplies(test, driver) {
  const resendings = driver.name.startsWith('ioredis') ? [true, false] : [undefined];
  for (const autoResendUnfulfilledCommands of resendings) {
    test(`${driver.name}, resending ${autoResendUnfulfilledCommands}: a write that loses its reply fails, and runs once`, async (t) => {
      const { server, proxy, locks } = await start(t, driver, { autoResendUnfulfilledCommands });
      proxy.cutAfter = /FENCE.CALL/i;
      await assert.rejects(
        locks.using('a', (lock) => lock.call('INCR', 'n')),
        /may or may not have run/,
      );
      await until(async () => (await server.run('LOCK.INFO a')).state === 'free');
      assert.equal(await server.run('GET n'), '1');

      const lock = await locks.acquire('a');
      proxy.cutAfter = /EVAL/i;
      await assert.rejects(
        lock.transaction((tx) => tx.call('INCR', 'n')),
        /may or may not have run/,
      );
      assert.equal(await lock.call('GET', 'n'), '2');
    });
  }
}
