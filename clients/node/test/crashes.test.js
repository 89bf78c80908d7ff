// A server crashes, and stand-ins take the place of its leases.
import assert from 'node:assert/strict';
import { describe, test } from 'node:test';
import { setTimeout as sleep } from 'node:timers/promises';
import { Lockfence } from 'lockfence';
import Redlock from 'lockfence/redlock';
import { DRIVERS, ioredis, scratch, serve, startProxy, times, until } from './helpers.js';

const LONG = { ttl: 600_000 };
const CRASH = 'or the server restarted or failed over';
const NOT_RESUMED = {
  name: 'LockLost',
  message: new RegExp(`it was already resumed, or it expired or was released or broken, ${CRASH}`),
};

/** A server that `crash` kills and starts again. */
async function serveWithLeaseFile(t) {
  const lines = ['lockfence.lease-file yes', `dir ${scratch(t)}`];
  let server = await serve(t, { lines });
  const { port } = server;
  return {
    port,
    ownerOf: async (name) => (await server.run(`LOCK.INFO ${name}`))?.owner ?? '',
    async crash() {
      await server.stop();
      server = await serve(t, { lines, port });
    },
  };
}

/** A lock that is detached when all its servers crash. `beforeCrash` gets its string. */
async function detachAndCrash(t, size, beforeCrash = () => {}) {
  const servers = await times(size, () => serveWithLeaseFile(t));
  const web = new Lockfence(await times(size, (at) => ioredis.single(t, servers[at])));
  const lock = await web.acquire('a', LONG);
  for (const server of servers) await until(() => server.ownerOf('a'));
  const detached = await lock.detach();
  await beforeCrash(web, detached, servers);
  await Promise.all(servers.map((server) => server.crash()));
  const standIns = async () => {
    const owners = await Promise.all(servers.map((server) => server.ownerOf('a')));
    return owners.filter((owner) => owner.startsWith('stand-in/')).length;
  };
  assert.equal(await standIns(), size);
  return { servers, detached, standIns };
}

describe('after a crash', { concurrency: 3 }, () => {
  for (const [size, { single }] of [
    [1, DRIVERS[1]],
    [3, DRIVERS[0]],
  ]) {
    test(`${size} server(s): a lost resume has released its stand-in when it rejects`, async (t) => {
      const { servers, detached, standIns } = await detachAndCrash(t, size);
      const proxies = await times(size, (at) => startProxy(t, servers[at]));
      const worker = new Lockfence(await times(size, (at) => single(t, proxies[at])));
      for (const proxy of proxies) proxy.before = (bytes) => /RELEASE/.test(bytes) && sleep(200);
      await assert.rejects(worker.resume(detached), NOT_RESUMED);
      assert((await standIns()) < size / 2);
      await worker.using('a', { wait: 0 }, () => {});
    });

    test(`${size} server(s): a second resume leaves the stand-in of the first`, async (t) => {
      const { servers, detached, standIns } = await detachAndCrash(t, size, async (web, text, all) => {
        const former = await all[0].ownerOf('a');
        await web.resume(text, { renew: false });
        for (const server of all) await until(async () => (await server.ownerOf('a')) !== former);
      });
      const worker = new Lockfence(await times(size, (at) => single(t, servers[at])));
      await assert.rejects(worker.resume(detached), NOT_RESUMED);
      assert.equal(await standIns(), size);
    });
  }

  test('the errors of a holder do not blame only a break or another client', async (t) => {
    const server = await serveWithLeaseFile(t);
    const redis = await ioredis.single(t, server);
    const lock = await new Lockfence(redis).acquire('a', LONG);
    const redlock = await new Redlock([redis], { redlockKeys: false }).acquire(['r'], LONG.ttl);
    await server.crash();
    await until(() => lock.signal.aborted);
    const message = new RegExp(`the server no longer has its lease: it expired or was broken, ${CRASH}`);
    await assert.rejects(lock.write('key', 1), { name: 'Fenced', message: /is stale/ });
    await assert.rejects(lock.release(), { name: 'LockLost', message });
    await assert.rejects(redlock.extend(LONG.ttl), { name: 'ExecutionError', message: new RegExp(CRASH) });
  });
});
