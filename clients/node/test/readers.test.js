// Readers ask together after a grant.
import assert from 'node:assert/strict';
import { describe, test } from 'node:test';
import { Lockfence, LockHeld } from 'lockfence';
import { FakeLockfence } from 'lockfence/testing';
import { MemoryServer } from '../dist/fake/server.js';
import { Server } from '../dist/transport/server.js';
import { startFaultyProxy } from './faulty-proxy.js';
import { DRIVERS, defer, ioredis, serve, times, until, waitersAt } from './helpers.js';
import { startRelay } from './relay.js';

const SHARED = { shared: true };

/** A writer in another process holds the lock. */
async function behindWriter(t, single = ioredis.single) {
  const server = await serve(t);
  const relay = await startRelay(t, server);
  const redis = await single(t, relay);
  await server.run('LOCK.ACQUIRE a writer 600000');
  const locks = new Lockfence(redis);
  const granted = [];
  // Their background checks would slow the later tests down.
  defer(t, () => Promise.allSettled(granted.map((lock) => lock.release())));
  /** Resolves when they are all in the local queue. */
  async function enqueue(count, options) {
    const all = times(count, async () => granted.push(await locks.acquire('a', options)));
    await assert.rejects(locks.acquire('a', { wait: 0 }), LockHeld);
    await until(() => waitersAt(server, 'a'));
    return { all };
  }
  return { server, relay, locks, granted, enqueue };
}

const holdersAt = async (server) => (await server.run('LOCK.INFO a'))?.holders ?? 0;

// One at a time: a busy event loop would hold replies for so long that requests time out.
describe('readers', () => {
  for (const { name, single } of DRIVERS) {
    test(`${name}: 200 readers follow a writer in a few round trips`, async (t) => {
      const { server, relay, enqueue } = await behindWriter(t, single);
      const { all } = await enqueue(200, SHARED);
      const { trips } = await relay.measure(() => Promise.all([server.run('LOCK.RELEASE a writer'), all]));
      assert(trips <= 10, `${trips} round trips`);
      assert.equal(await holdersAt(server), 200);
    });
  }

  for (const size of [1, 3]) {
    test(`${size} server(s): a reader keeps no grant while an earlier one has to wait`, async (t) => {
      const servers = await times(size, () => serve(t));
      const proxies = await times(size, (at) => startFaultyProxy(t, servers[at]));
      for (const proxy of proxies) proxy.refuse = (line) => /^LOCK.ACQUIRE a slow/.test(line) && 'LOADING the data';
      const locks = new Lockfence(await times(size, (at) => ioredis.single(t, proxies[at])), SHARED);
      const order = [];
      const holders = ['first', 'slow', 'third', 'fourth'];
      const all = holders.map((holder) => locks.acquire('a', { holder }).finally(() => order.push(holder)));
      await until(() => proxies[0].commands.filter((line) => line.startsWith('LOCK.ACQUIRE a slow')).length > 2);
      assert.deepEqual(order, ['first']);
      for (const server of servers) await until(async () => (await holdersAt(server)) === 1);
      for (const proxy of proxies) proxy.refuse = undefined;
      await Promise.all((await Promise.all(all)).map((lock) => lock.release()));
      assert.deepEqual(order, holders);
    });
  }

  test('on a quorum, readers of a free lock ask side by side', async (t) => {
    const relays = await times(3, async () => startRelay(t, await serve(t)));
    const locks = new Lockfence(await times(3, (at) => ioredis.single(t, relays[at])));
    for (const relay of relays) relay.hold();
    const all = times(20, () => locks.using('a', SHARED, () => {}));
    await until(() => new Set(relays[0].sent.match(/\/\w{32}/g)).size >= 20);
    for (const relay of relays) relay.open();
    await all;
  });

  test('a reader whose time is up does not pass a writer of its own process', async (t) => {
    const { server, locks, granted, enqueue } = await behindWriter(t);
    await enqueue(1, SHARED);
    const { all } = await enqueue(1, {});
    const last = assert.rejects(locks.acquire('a', { ...SHARED, wait: 500 }), LockHeld);
    // The writer reaches the server only now, after the last reader has begun to wait.
    await Promise.all([server.run('LOCK.RELEASE a writer'), last]);
    await until(() => granted.length > 0);
    await granted[0].release();
    await all;
  });

  test('a reader whose time ends while it asks gets that grant, and no second lease', async (t) => {
    const { server, relay, locks, granted, enqueue } = await behindWriter(t);
    await enqueue(2, SHARED);
    const endsAt = performance.now() + 1000;
    const last = locks.acquire('a', { ...SHARED, wait: 1000 });
    await assert.rejects(locks.acquire('a', { wait: 0 }), LockHeld);
    relay.hold();
    await server.run('LOCK.RELEASE a writer');
    await relay.tripsUntil(() => granted.length > 0);
    await until(() => performance.now() > endsAt + 100);
    relay.open();
    await last;
    await until(() => granted.length === 2);
    assert.equal(await holdersAt(server), 3);
  });

  test('with WAITED, the fake lets a reader pass a later writer, but not an earlier one', async (t) => {
    const connection = Server.of(MemoryServer.of().asClient).driver.connect('a');
    defer(t, () => connection.close());
    const acquire = (owner, ...options) => connection.send(['LOCK.ACQUIRE', 'a', owner, 600_000, ...options]);
    await acquire('first', 'SHARED');
    void acquire('writer', 'WAIT', 600_000);
    await until(async () => (await connection.send(['LOCK.INFO', 'a'])).waiters === 1);
    assert.equal(await acquire('later', 'SHARED', 'WAITED', 0), null);
    assert((await acquire('earlier', 'SHARED', 'WAITED', 600_000)) > 0);
  });

  test('the fake admits the readers before a writer, and then those behind it', async () => {
    const locks = new FakeLockfence();
    const first = await locks.acquire('a');
    const order = [];
    const read = (label) => times(20, () => locks.using('a', SHARED, () => order.push(label)));
    const before = read('before');
    await assert.rejects(locks.acquire('a', { wait: 20 }), LockHeld);
    const rest = [locks.using('a', () => order.push('writer')), read('after')];
    await Promise.all([first.release(), before, ...rest]);
    assert.deepEqual(order, [...Array(20).fill('before'), 'writer', ...Array(20).fill('after')]);
  });
});
