// The signal of a node-redis view fires. The client then refuses each command of that view, also a release.
import assert from 'node:assert/strict';
import { once } from 'node:events';
import { setTimeout as sleep } from 'node:timers/promises';
import { Lockfence } from 'lockfence';
import Redlock from 'lockfence/redlock';
import { defer, host, serve, socketTimeoutOptions, startProxy, stat, times, until } from './helpers.js';
import { startCluster } from './servers.js';

/** Longer than any test waits. */
const TTL = 600_000;
/** A release that finds no lease is repeated within this time, which would hide a fault. */
const REPEAT_MS = 500;
/** In a cluster, it is on the first server. */
const NAME = 'b';

const behindProxy = async (t) => startProxy(t, await serve(t));
const isFree = async (server) => (await server.run(`LOCK.INFO ${NAME}`))?.state !== 'held';

function hooked(view) {
  const sendCommand = (...args) => view.sendCommand(...args);
  return Object.create(view, { sendCommand: { value: sendCommand } });
}

/** The signal fires while the ACQUIRE is on its way. With `isOvertaken`, a release on another connection comes first. */
async function assertReleased(clients, proxies, { isOvertaken = true, wrap = (view) => view, options } = {}) {
  const request = new AbortController();
  const { signal } = request;
  const views = clients.map((redis) => wrap(redis.withCommandOptions({ ...options, abortSignal: signal })));
  // The library opens no connection before it knows the client's database.
  await new Lockfence(clients).info(NAME);
  const held = new Map();
  for (const proxy of proxies) {
    proxy.before = (bytes) => /ACQUIRE/.test(bytes) && !held.has(proxy) && new Promise((pass) => held.set(proxy, pass));
  }
  const acquired = new Lockfence(views).acquire(NAME, { ttl: TTL, signal });
  await until(() => held.size === proxies.length);
  request.abort();
  await assert.rejects(acquired, { name: 'AbortError' });
  if (isOvertaken) {
    for (const { server } of proxies) await until(() => stat(server, 'cmdstat_lock.release'));
    await sleep(REPEAT_MS);
  }
  for (const [{ server }, pass] of held) {
    pass();
    // After a long stall, the library resets a connection of its own, and the ACQUIRE never arrives.
    await until(async () => proxies[0].resets > 0 || stat(server, 'cmdstat_lock.acquire'));
    await until(() => isFree(server));
  }
}

/** A client that is offline would queue the release, and its `close` would wait for that. */
export async function assertClosesInOutage(t, connect, lines = []) {
  const server = await serve(t, { lines });
  const [redis, shutdown] = [await connect(t, server), new AbortController()];
  const lock = await new Lockfence(redis.withAbortSignal(shutdown.signal)).acquire(NAME, { ttl: TTL });
  await Promise.all([once(redis, 'error'), server.stop()]);
  shutdown.abort();
  await lock.release();
  let isClosed = false;
  redis.close().then(() => (isClosed = true));
  await until(() => isClosed);
}

const CASES = {
  async 'of a client'(t, { single }) {
    const proxy = await behindProxy(t);
    await assertReleased([await single(t, proxy)], [proxy]);
  },

  async 'with rejectInFlight'(t, { single }) {
    const proxy = await behindProxy(t);
    await assertReleased([await single(t, proxy)], [proxy], { options: { rejectInFlight: true } });
  },

  async 'with a hook'(t, { single }) {
    const proxy = await behindProxy(t);
    await assertReleased([await single(t, proxy)], [proxy], { isOvertaken: false, wrap: hooked });
  },

  async 'with a socketTimeout'(t, { single }) {
    const proxy = await behindProxy(t);
    await assertReleased([await single(t, proxy, socketTimeoutOptions(proxy, TTL))], [proxy], { isOvertaken: false });
  },

  async 'of a pool'(t, { pool }) {
    const proxy = await behindProxy(t);
    await assertReleased([await pool(t, proxy)], [proxy], { isOvertaken: false });
  },

  async 'of a Sentinel client'(t, { sentinel }) {
    const proxy = await behindProxy(t);
    const watcher = await serve(t, { lines: [`sentinel monitor main ${host} ${proxy.port} 2`], isSentinel: true });
    await assertReleased([await sentinel(t, [watcher])], [proxy]);
  },

  async 'of a cluster'(t, { cluster }) {
    const servers = await startCluster();
    defer(t, () => Promise.all(servers.map((server) => server.stop())));
    const proxy = await startProxy(t, servers[0]);
    const nodeAddressMap = { [`${host}:${servers[0].port}`]: { host, port: proxy.port } };
    await assertReleased([await cluster(t, servers, { nodeAddressMap })], [proxy]);
  },

  async 'of a quorum'(t, { single }) {
    const proxies = await times(3, () => behindProxy(t));
    await assertReleased(await Promise.all(proxies.map((proxy) => single(t, proxy))), proxies);
  },

  async 'whose client is closed right after the work'(t, { single }) {
    const server = await serve(t);
    const [redis, shutdown] = [await single(t, server), new AbortController()];
    await new Lockfence(redis.withAbortSignal(shutdown.signal)).using(NAME, { ttl: TTL }, () => shutdown.abort());
    await redis.close();
    await until(() => isFree(server));
  },

  'whose client still closes in an outage': (t, { single }) => assertClosesInOutage(t, single),

  async "with redlock's keys"(t, { single }) {
    const server = await serve(t);
    const request = new AbortController();
    const redlock = new Redlock([(await single(t, server)).withAbortSignal(request.signal)], { retryCount: -1 });
    await redlock.using([NAME], TTL, () => request.abort());
    await until(async () => (await server.run(`EXISTS ${NAME}`)) === 0);
  },
};

export function testAborts(t, driver, names = Object.keys(CASES)) {
  return t.test(`${driver.name}: no lock is left by an aborted view`, async (t) => {
    for (const name of names) await t.test(name, (t) => CASES[name](t, driver));
  });
}
