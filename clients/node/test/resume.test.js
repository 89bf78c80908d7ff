// Only the first resume of a detached lock gets it.
import assert from 'node:assert/strict';
import { describe, test } from 'node:test';
import { Fenced, Lockfence, LockLost, NoQuorum } from 'lockfence';
import { FakeLockfence } from 'lockfence/testing';
import { startFaultyProxy } from './faulty-proxy.js';
import { DRIVERS, ioredis, serve, times, until } from './helpers.js';

const LONG = { ttl: 600_000 };
const RESUMED = { name: 'LockLost', message: /already resumed/ };
const isRename = (line) => line.includes(' OWNER ');

async function start(t, size, { single } = ioredis) {
  const servers = await times(size, () => serve(t));
  const proxies = await times(size, (at) => startFaultyProxy(t, servers[at]));
  const web = new Lockfence(await times(size, (at) => single(t, servers[at])), { holder: 'web' });
  const worker = new Lockfence(await times(size, (at) => single(t, proxies[at])), { holder: 'worker' });
  const lock = await web.acquire('a', LONG);
  const holderAt = async (server) => (await server.run('LOCK.INFO a'))?.owner?.split('/')[0];
  for (const server of servers) await until(() => holderAt(server));
  return { servers, proxies, web, worker, holderAt, token: lock.token, detached: await lock.detach() };
}

describe('resume', { concurrency: 3 }, () => {
  for (const [size, driver] of [
    [1, DRIVERS[1]],
    [3, DRIVERS[0]],
  ]) {
    test(`${size} server(s): the first one wins, and can detach the lock again`, async (t) => {
      const { web, worker, token, detached } = await start(t, size, driver);
      const lock = await worker.resume(detached);
      for (const locks of [web, worker]) await assert.rejects(locks.resume(detached), RESUMED);
      assert.deepEqual([lock.token, await lock.extend(), (await web.info('a')).holder], [token, true, 'worker']);
      await (await web.resume(await lock.detach())).release();
    });

    test(`${size} server(s): after two at once with an unknown outcome, exactly one retry wins`, async (t) => {
      const { proxies, worker, token, detached } = await start(t, size, driver);
      // The first one does not run, so a retry must find the owner of the second.
      for (const proxy of proxies) {
        proxy.refuse = (line) => isRename(line) && proxy.commands.filter(isRename).length === 1 && 'LOADING the data';
        proxy.unconfirm = isRename;
      }
      await times(2, () => assert.rejects(worker.resume(detached), NoQuorum));
      for (const proxy of proxies) proxy.unconfirm = undefined;
      const lock = await worker.resume(detached);
      await assert.rejects(worker.resume(detached), RESUMED);
      assert.deepEqual([lock.token, await lock.extend()], [token, true]);
    });

    test(`${size} server(s): a module without OWNER is named as the cause`, async (t) => {
      const { proxies, web, worker, detached } = await start(t, size, driver);
      for (const proxy of proxies) proxy.refuse = (line) => isRename(line) && 'ERR unexpected argument "OWNER"';
      await assert.rejects(worker.resume(detached), { name: 'NoQuorum', message: /module \(2\.0\.0 or later\)/ });
      assert.equal((await web.info('a')).holder, 'web');
    });
  }

  test('two retries at once do not share an owner', async (t) => {
    const { proxies, worker, detached } = await start(t, 1);
    proxies[0].unconfirm = isRename;
    await assert.rejects(worker.resume(detached), NoQuorum);
    proxies[0].unconfirm = undefined;
    const [first, second] = await Promise.allSettled([worker.resume(detached), worker.resume(detached)]);
    assert.deepEqual([first.status, second.reason?.name], ['fulfilled', 'LockLost']);
  });

  test('the winner frees a server that it has missed', async (t) => {
    const { servers, proxies, worker, holderAt, detached } = await start(t, 3);
    proxies[2].refuse = (line) => isRename(line) && 'LOADING the data';
    const lock = await worker.resume(detached);
    await until(async () => (await holderAt(servers[2])) !== 'web');
    await until(async () => (await lock.extend()) && (await holderAt(servers[2])) === 'worker');
  });

  test('a detached object and its fences refuse commands without asking the server', async (t) => {
    const server = await serve(t);
    const proxy = await startFaultyProxy(t, server);
    const redis = await ioredis.single(t, proxy);
    const group = await new Lockfence(redis).acquireAll(['a', 'b'], LONG);
    const [lock] = group.locks;
    const fence = await lock.fence(redis);
    const writers = [lock, fence, group, await group.fence(redis)];
    await lock.detach();
    proxy.commands.length = 0;
    for (const writer of writers) {
      await assert.rejects(writer.write('key', 1), Fenced);
      await assert.rejects(writer.call('GET', 'key'), Fenced);
      await assert.rejects(writer.check(), Fenced);
      const transaction = writer.transaction((tx) => tx.write('key', 1));
      await assert.rejects(transaction, Fenced);
    }
    await assert.rejects(fence.advance(), Fenced);
    await assert.rejects(lock.fence(redis), LockLost);
    await assert.rejects(lock.fenceSql({ query: assert.fail }), Fenced);
    const sent = proxy.commands.filter((line) => !line.startsWith('FENCE.CHECK b '));
    assert.deepEqual(sent, []);
  });

  test('the fake follows the same rule', async () => {
    for (const clients of [undefined, [undefined, undefined, undefined]]) {
      const fake = new FakeLockfence(clients);
      const first = await fake.acquire('a');
      const detached = await first.detach();
      const lock = await fake.resume(detached);
      await assert.rejects(fake.resume(detached), RESUMED);
      await assert.rejects(first.check(), Fenced);
      assert.equal(lock.token, first.token);
      await lock.release();
    }
  });
});
