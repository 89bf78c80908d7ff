// The library's own connections have the settings of the user's client, and its failures do not end renewal.
import assert from 'node:assert/strict';
import { test } from 'node:test';
import { Lockfence, LockLost } from 'lockfence';
import {
  ALL_DRIVERS,
  certificate,
  DRIVERS,
  host,
  ioredis,
  nodeRedis,
  serve,
  stall,
  startProxy,
  until,
} from '../helpers.js';
import { freePort } from '../servers.js';

const login = { username: 'worker', password: 'secret' };
const USER = 'user worker on >secret ~* &* +@all';

test('own connections have TLS, a certificate and a login, and can be reset', async (t) => {
  const { tls, files } = certificate(t);
  const secure = async (lines, isSentinel) => {
    const port = await freePort();
    return { ...(await serve(t, { isSentinel, lines: [...lines, ...files, `tls-port ${port}`, USER] })), port };
  };
  const single = await secure([]);
  const sentinel = await secure(['tls-replication yes', `sentinel monitor main ${host} ${single.port} 1`], true);
  const cluster = await secure(['cluster-enabled yes', 'tls-cluster yes', `cluster-announce-ip ${host}`]);
  await cluster.run('CLUSTER ADDSLOTSRANGE 0 16383');
  await until(async () => /cluster_state:ok/.test(await cluster.run('CLUSTER INFO')));

  const waits = async (server, redis) => {
    const locks = new Lockfence(await redis);
    const lock = await locks.acquire('a');
    const next = locks.using('a', {}, () => {});
    const blocked = new RegExp(`laddr=${host}:${server.port} .*flags=b .*user=worker`);
    await until(async () => blocked.test(await server.run('CLIENT LIST')));
    await Promise.all([lock.release(), next]);
  };
  for (const driver of DRIVERS) {
    const proxy = await startProxy(t, single);
    const options = {
      tls,
      socketTimeout: 3000,
      socket: { host, port: proxy.port, socketTimeout: 3000, tls: true, ...tls },
      pingInterval: 500,
    };
    const lock = await new Lockfence(await driver.single(t, proxy, options)).acquire(driver.name);
    await lock.write('state', 'first');
    const deliver = proxy.stall();
    await assert.rejects(lock.write('state', 'late'), /timed out/);
    const { resets } = proxy;
    await until(() => proxy.resets > resets);
    deliver();
    await lock.release();
    assert.equal(await single.run('GET state'), 'first');
  }
  for (const driver of ALL_DRIVERS) {
    if (driver.name.startsWith('ioredis')) {
      const options = { ...login, tls };
      const toSentinels = { sentinelTLS: tls, sentinelUsername: login.username, sentinelPassword: login.password };
      await waits(single, driver.single(t, single, options));
      await waits(
        single,
        driver.sentinel(t, [sentinel], { ...options, ...toSentinels, enableTLSForSentinelMode: true }),
      );
      await until(async () =>
        /cmd=sentinel\|get-master-addr-by-name user=worker/.test(await sentinel.run('CLIENT LIST')),
      );
      await waits(cluster, driver.cluster(t, [cluster], { redisOptions: options }));
    } else {
      const options = { ...login, socket: { tls: true, ...tls } };
      await waits(
        single,
        driver.single(t, single, { url: `rediss://worker:secret@${host}:${single.port}`, socket: { ...tls } }),
      );
      await waits(
        single,
        driver.sentinel(t, [sentinel], { nodeClientOptions: options, sentinelClientOptions: options }),
      );
      await waits(cluster, driver.cluster(t, [cluster], { defaults: options }));
    }
  }
});

test('node-redis: the sentinels are asked with their own login', async (t) => {
  const primary = await serve(t, { lines: [USER] });
  const lines = [`sentinel monitor main ${host} ${primary.port} 1`, 'user watcher on >other ~* &* +@all'];
  const sentinel = await serve(t, { isSentinel: true, lines });
  await sentinel.run('ACL SETUSER default resetpass >unknown');
  const options = { nodeClientOptions: login, sentinelClientOptions: { username: 'watcher', password: 'other' } };
  const drivers = ALL_DRIVERS.filter(({ name }) => name.startsWith('node-redis'));
  for (const driver of drivers) await new Lockfence(await driver.sentinel(t, [sentinel], options)).acquire(driver.name);
  const watchers = async () => (await sentinel.run('CLIENT LIST')).match(/get-master-addr-by-name user=watcher/g);
  await until(async () => (await watchers())?.length === drivers.length);
});

test('a credential provider that fails once does not end renewal', async (t) => {
  const server = await serve(t, { lines: [USER] });
  let calls = 0;
  const credentials = async () => (++calls === 2 ? assert.fail('vault: 503') : login);
  const redis = await nodeRedis.single(t, server, {
    credentialsProvider: { type: 'async-credentials-provider', credentials },
  });
  const lock = await new Lockfence(redis).acquire('a', { ttl: 6000 });
  const firstLeaseEnds = performance.now() + 6000;
  await server.run('CLIENT KILL USER worker');
  await until(() => calls > 2 && performance.now() + lock.remaining > firstLeaseEnds);
  await lock.release();
});

test('a holder whose client throws, and cannot be copied, is told', async (t) => {
  const redis = await ioredis.single(t, await serve(t));
  const { signal } = await new Lockfence(redis).acquire('a', { ttl: 1000 });
  redis.call = redis.duplicate = () => assert.fail('broken client');
  await until(() => signal.reason instanceof LockLost);
});

test('a user who may not run FENCE.CHECK or INFO learns of a broken lock', async (t) => {
  const lines = ['user worker on >secret ~* +lock.acquire +lock.extend +lock.release'];
  const servers = [await serve(t, { lines }), await serve(t, { lines })];
  const clients = await Promise.all(servers.map((server) => nodeRedis.single(t, server, login)));
  const { signal } = await new Lockfence(clients).acquire('a', { ttl: 600_000 });
  await servers[0].run('LOCK.BREAK a');
  await until(() => signal.aborted);
});

test('a stalled process does not blame the server', async (t) => {
  const server = await serve(t);
  const clients = await Promise.all(DRIVERS.map(({ single }) => single(t, server)));
  const held = await new Lockfence(clients[0]).acquire('held', { ttl: 2000 });
  const tries = clients.map((redis, index) => new Lockfence(redis).acquire(`${index}`, { wait: 0 }));
  stall(2500);
  await Promise.all(tries);
  assert.match(held.signal.reason.message, /this process stalled/);
});
