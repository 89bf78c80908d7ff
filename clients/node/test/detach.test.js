// A lease that lasts for another time while it is detached.
import assert from 'node:assert/strict';
import { describe, test } from 'node:test';
import { Lockfence, NoQuorum } from 'lockfence';
import { FakeLockfence } from 'lockfence/testing';
import { startFaultyProxy } from './faulty-proxy.js';
import { ioredis, nodeRedis, serve, startProxy, stat, times, until } from './helpers.js';

const OWN = 200_000;
const QUEUED = 600_000;
const leaseOf = async (locks) => (await locks.info('a')).ttl;

const SETUPS = {
  'one server': async (t) => new Lockfence(await nodeRedis.single(t, await serve(t))),
  'a quorum': async (t) => new Lockfence(await times(3, async () => ioredis.single(t, await serve(t)))),
  'the fake': () => new FakeLockfence(),
  'a fake quorum': () => new FakeLockfence([undefined, undefined, undefined]),
};

describe('detach with a ttl', { concurrency: 3 }, () => {
  for (const [name, start] of Object.entries(SETUPS)) {
    test(`${name}: the lease lasts that long until it is resumed`, async (t) => {
      const locks = await start(t);
      let lock = await locks.acquire('a', { ttl: OWN });
      for (const ttl of [QUEUED, OWN / 2]) {
        const detached = await lock.detach({ ttl });
        await until(async () => Math.abs((await leaseOf(locks)) - ttl) < OWN / 4);
        lock = await locks.resume(detached);
        await until(async () => Math.abs((await leaseOf(locks)) - OWN) < OWN / 4);
      }
      await lock.release();
    });
  }

  test('the minimum hold passes to the resumed lock', async () => {
    const locks = new FakeLockfence();
    const lock = await locks.acquire('a', { ttl: OWN, holdAtLeast: 2 * QUEUED });
    await (await locks.resume(await lock.detach({ ttl: QUEUED }))).release();
    assert((await leaseOf(locks)) > QUEUED);
  });

  test('bad options leave the lock as it is', async () => {
    const events = [];
    const lock = await new FakeLockfence(undefined, { observer: ({ phase }) => events.push(phase) }).acquire('a');
    for (const ttl of [0, -1, Number.NaN, Number.POSITIVE_INFINITY])
      await assert.rejects(lock.detach({ ttl }), RangeError);
    for (const options of [{ ttl: '600' }, { ttl: null }, { expiry: 600 }, 600])
      await assert.rejects(lock.detach(options), TypeError);
    assert.deepEqual([await lock.extend(), events], [true, ['wait']]);
  });

  test('a renewal that is stuck on its way does not shorten the lease', async (t) => {
    const server = await serve(t);
    const proxy = await startProxy(t, server);
    const lock = await new Lockfence(await ioredis.single(t, proxy)).acquire('a', { ttl: OWN });
    const deliver = proxy.stall();
    await lock.extend();
    await lock.detach({ ttl: QUEUED });
    const before = await stat(server, 'cmdstat_lock.extend');
    deliver();
    await until(async () => (await stat(server, 'cmdstat_lock.extend')) > before);
    await until(async () => (await server.run('LOCK.INFO a'))['ttl-ms'] > OWN);
  });

  test('after a failure, the lock returns to its own TTL', async (t) => {
    const proxy = await startFaultyProxy(t, await serve(t));
    const locks = new Lockfence(await ioredis.single(t, proxy));
    const lock = await locks.acquire('a', { ttl: OWN });
    proxy.unconfirm = (line) => line.startsWith('LOCK.EXTEND') && line.includes(` ${QUEUED}`);
    await assert.rejects(lock.detach({ ttl: QUEUED }), NoQuorum);
    await until(async () => (await leaseOf(locks)) <= OWN);
    await locks.resume(await lock.detach());
    assert((await leaseOf(locks)) <= OWN);
  });

  test('a time above the limit of the server is refused, and the lock stays held', async (t) => {
    const server = await serve(t, { lines: [`lockfence.max-ttl-ms ${OWN}`] });
    const lock = await new Lockfence(await ioredis.single(t, server)).acquire('a', { ttl: OWN, renew: false });
    await assert.rejects(lock.detach({ ttl: QUEUED }), { name: 'NoQuorum', message: /ttl-ms/ });
    assert(await lock.extend());
  });
});
