// Every kind of client that Lockfence takes, old and new.
import assert from 'node:assert/strict';
import { after, before, test } from 'node:test';
import * as ioredis5 from 'ioredis-5';
import * as ioredis6 from 'ioredis';
import * as redis5 from 'redis-5';
import * as redis6 from 'redis';
import { Fenced, Lockfence } from 'lockfence';
import { startCluster, startSentinel, startServer } from './servers.js';

const host = '127.0.0.1';
let single, cluster, sentinel;

before(async () => {
  [single, cluster, sentinel] = await Promise.all([startServer(), startCluster(), startSentinel()]);
});
after(() => Promise.all([single, ...cluster, ...sentinel].map((server) => server.stop())));

for (const [version, { createClient, createClientPool, createCluster, createSentinel }] of [
  [5, redis5],
  [6, redis6],
]) {
  works(`node-redis ${version}`, () => createClient({ url: single.url }));
  works(`node-redis ${version}, a pool of one`, () =>
    createClientPool({ url: single.url }, { minimum: 1, maximum: 1 }),
  );
  works(`node-redis ${version}, cluster`, () => createCluster({ rootNodes: [{ url: cluster[0].url }] }));
  works(`node-redis ${version}, Sentinel`, () =>
    createSentinel({ name: 'main', sentinelRootNodes: [{ host, port: sentinel[1].port }] }),
  );
}
for (const [version, { Redis, Cluster }] of [
  [5, ioredis5],
  [6, ioredis6],
]) {
  works(`ioredis ${version}`, () => new Redis(single.port));
  works(`ioredis ${version}, cluster`, () => new Cluster([{ host, port: cluster[0].port }]));
  works(
    `ioredis ${version}, Sentinel`,
    () => new Redis({ name: 'main', sentinels: [{ host, port: sentinel[1].port }] }),
  );
}

function works(name, connect) {
  test(name, { timeout: 60_000 }, async () => {
    const redis = connect();
    redis.on('error', () => {});
    if (!('call' in redis)) await redis.connect();
    try {
      const locks = new Lockfence(redis);
      // Two locks in either half of a cluster.
      for (const tag of ['{a}', '{b}', '{c}', '{d}']) {
        const first = await locks.acquire(`lock:${tag}`);
        assert.equal(await first.write(`${tag}:state`, 1), 'OK');
        assert.equal(await first.call('INCR', `${tag}:state`), 2);
        const second = locks.acquire(`lock:${tag}`, { wait: 5000 });
        await new Promise((done) => setTimeout(done, 50));
        await first.release();
        const { token } = await second;
        assert(token > first.token);
        await assert.rejects(first.write(`${tag}:state`, 3), Fenced);
        await (await second)[Symbol.asyncDispose]();
      }
    } finally {
      await (redis.destroy ?? redis.disconnect).call(redis);
    }
  });
}
