// The command queue of node-redis 5 breaks if it is emptied by cancelling two commands.
import assert from 'node:assert/strict';
import { once } from 'node:events';
import { describe, test } from 'node:test';
import { setTimeout as sleep } from 'node:timers/promises';
import { Lockfence, NoQuorum } from 'lockfence';
import * as redis5 from 'redis-5';
import { host, ofNodeRedis, serve, times, until } from './helpers.js';
import { freePort } from './servers.js';

const REFUSED = { name: 'TypeError', message: /^node-redis 5\.\S+ can hang .* upgrade it to 6\.2\.1 or later$/ };
const { single } = ofNodeRedis('node-redis-5', redis5);

describe('node-redis 5', { concurrency: true }, () => {
  for (const commandOptions of [{ timeout: 1000 }, { abortSignal: new AbortController().signal }]) {
    test(`a client or view with ${Object.keys(commandOptions)} is refused, except for a pool`, () => {
      for (const redis of [
        redis5.createClient({ commandOptions }),
        redis5.createClient({ commandOptions }).withCommandOptions({}),
        redis5.createClient().withCommandOptions(commandOptions),
        redis5.createCluster({ rootNodes: [], commandOptions }),
        redis5.createCluster({ rootNodes: [] }).withCommandOptions(commandOptions),
        redis5.createSentinel({ name: 'main', sentinelRootNodes: [], commandOptions }),
      ])
        assert.throws(() => new Lockfence(redis), REFUSED);
      assert(new Lockfence(redis5.createClientPool().withCommandOptions(commandOptions)));
    });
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
