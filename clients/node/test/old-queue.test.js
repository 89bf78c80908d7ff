// The command queue of node-redis 5 breaks if it is emptied by cancelling two commands.
import assert from 'node:assert/strict';
import { getEventListeners, once } from 'node:events';
import { describe, test } from 'node:test';
import { setTimeout as sleep } from 'node:timers/promises';
import { Lockfence, NoQuorum } from 'lockfence';
import * as redis5 from 'redis-5';
import { defer, host, ofNodeRedis, serve, startProxy, times, until } from './helpers.js';
import { freePort, startCluster } from './servers.js';

const { single, cluster } = ofNodeRedis('node-redis-5', redis5);

/** Each resolves to a client, the proxy for its connection to the server of the key `b`, and that connection. */
const CLIENTS = {
  async 'a client'(t, options) {
    const proxy = await startProxy(t, await serve(t));
    const redis = await single(t, proxy, options);
    return { redis, proxy, connection: redis };
  },

  async 'a cluster'(t, options) {
    const servers = await startCluster();
    defer(t, () => Promise.all(servers.map((server) => server.stop())));
    const proxy = await startProxy(t, servers[0]);
    const nodeAddressMap = { [`${host}:${servers[0].port}`]: { host, port: proxy.port } };
    const redis = await cluster(t, servers, { nodeAddressMap, ...options });
    return { redis, proxy, connection: redis.slots[0].master.client };
  },
};

const LIMITS = {
  "a view's signal": { viewOf: (redis, abortSignal) => redis.withCommandOptions({ abortSignal }), error: /aborted/ },
  'its timeout': { options: { commandOptions: { timeout: 1000 } }, error: /nothing was sent: .* timeout/ },
};

/** Keeps the client from reconnecting until the result is called. */
async function interrupt(proxy) {
  let reconnect;
  let isWaiting = false;
  const reconnected = new Promise((resolve) => (reconnect = resolve));
  proxy.before = () => {
    isWaiting = true;
    return reconnected;
  };
  await proxy.server.run('CLIENT KILL TYPE normal');
  await until(() => isWaiting);
  return reconnect;
}

describe('node-redis 5', { concurrency: true }, () => {
  for (const [kind, connect] of Object.entries(CLIENTS)) {
    for (const [limit, { options, viewOf = (redis) => redis, error }] of Object.entries(LIMITS)) {
      test(`${kind} works after ${limit} has cancelled writes in an outage`, async (t) => {
        const { redis, proxy, connection } = await connect(t, options);
        const request = new AbortController();
        // A lock's checks would be in the queue, too.
        const lock = await new Lockfence(redis).acquire('b', { ttl: 600_000 });
        const fence = await lock.fence(viewOf(redis, request.signal), { name: '{b}fence' });
        await lock.release();
        const reconnect = await interrupt(proxy);
        await until(() => !connection.isReady);
        const writes = times(3, () => assert.rejects(fence.write('{b}cancelled', 1), error));
        await sleep(0);
        request.abort();
        await writes;
        assert.equal(getEventListeners(request.signal, 'abort').length, 0);

        let reply;
        connection.sendCommand(['SET', '{b}key', '1'], { timeout: 0 }).then((answer) => (reply = answer));
        reconnect();
        await until(() => reply === 'OK');
        assert.equal(await proxy.server.run('EXISTS {b}cancelled'), 0);
      });
    }
  }

  for (const requests of [1, 2, 5]) {
    test(`the client works after ${requests} request(s) were given up in an outage`, async (t) => {
      const port = await freePort();
      const server = await serve(t, { port });
      const redis = await single(t, server, { socket: { host, port, reconnectStrategy: 50 } });
      const locks = new Lockfence(redis, { wait: 0 });
      await locks.using('first', () => {});
      await Promise.all([once(redis, 'error'), server.stop()]);
      await times(requests, (at) => assert.rejects(locks.acquire(`a${at}`), NoQuorum));
      // The router cancels a request a little later than its caller gives up.
      await sleep(1000);

      let reply;
      redis.set('key', 1).then((answer) => (reply = answer));
      await serve(t, { port });
      await until(() => reply === 'OK');
    });
  }
});
