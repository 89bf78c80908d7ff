// A program makes a view of its node-redis client for each request.
import assert from 'node:assert/strict';
import { Lockfence } from 'lockfence';
import { RESP_TYPES } from 'redis';
import { burst, holdReplies } from './confirmations.js';
import { defer, host, serve, startProxy, startReplicated, stat, times, until } from './helpers.js';
import { startCluster } from './servers.js';

const REQUESTS = 30;
/** All but the first of them need a confirmation. */
const WRITES = 9;
/** Eight for confirmations, eight for locks if the client is silent for a moment, and those of the client and a sentinel. */
const CONNECTIONS_MAX = 24;
const LONG = { ttl: 600_000, wait: 60_000 };

const buffers = () => ({ [RESP_TYPES.BLOB_STRING]: Buffer, [RESP_TYPES.SIMPLE_STRING]: Buffer });
const VIEWS = [
  (redis, abortSignal) => redis.withAbortSignal?.(abortSignal) ?? redis.withCommandOptions({ abortSignal }),
  (redis) => redis.withTypeMapping(buffers()),
  (redis) => redis.withCommandOptions({}),
  (redis, abortSignal) => redis.withCommandOptions({ abortSignal }).withTypeMapping(buffers()),
  (redis) => new Proxy(redis, {}),
];

/** In a cluster, its keys are on the first or the second server. */
async function request(redis, number) {
  const ending = new AbortController();
  const view = VIEWS[number % VIEWS.length](redis, ending.signal);
  await new Lockfence(view, LONG).using(`{${number}}`, (lock) => burst(lock, `{${number}}:count`, WRITES));
  ending.abort();
}

const serveMany = (redis) => times(REQUESTS, (number) => request(redis, number));

async function assertFewConnections(redis, servers) {
  await serveMany(redis);
  for (const number of VIEWS.keys()) await request(redis, number);
  for (const server of servers) {
    const connections = await stat(server, 'connected_clients');
    assert(connections <= CONNECTIONS_MAX, `${connections} connections`);
  }
}

const CASES = {
  async 'those of a client open few connections'(t, { single }) {
    const { primary } = await startReplicated(t);
    await assertFewConnections(await single(t, primary), [primary]);
  },

  async 'those of a pool open few connections'(t, { pool }) {
    const { primary } = await startReplicated(t);
    await assertFewConnections(await pool(t, primary, { maximum: 1, acquireTimeout: 0 }), [primary]);
  },

  async 'those of a Sentinel client open few connections'(t, { sentinel }) {
    const { primary } = await startReplicated(t);
    const watcher = await serve(t, { lines: [`sentinel monitor main ${host} ${primary.port} 2`], isSentinel: true });
    await assertFewConnections(await sentinel(t, [watcher]), [primary, watcher]);
  },

  async 'those of a cluster open few connections'(t, { cluster }) {
    const servers = await startCluster();
    defer(t, () => Promise.all(servers.map((server) => server.stop())));
    await Promise.all(servers.map(holdReplies));
    await assertFewConnections(await cluster(t, servers), servers);
  },

  async 'after many others, the writes of one do not wait for its BLPOP'(t, { single }) {
    const { primary } = await startReplicated(t);
    const redis = await single(t, primary);
    await serveMany(redis);
    const view = redis.withAbortSignal(new AbortController().signal);
    const lock = await new Lockfence(view, LONG).acquire('lock');
    // While a connection is slow to open, the client gets a CONFIRM too, whose reply is held after the BLPOP.
    await until(async () => {
      const [writes, popped] = [burst(lock, 'count', WRITES), view.blPop('jobs', 0)];
      await writes;
      const held = await stat(primary, 'lockfence_replies_held_total');
      await primary.run('LPUSH jobs 1');
      await Promise.all([popped, view.ping()]);
      return (await stat(primary, 'lockfence_replies_held_total')) === held;
    });
  },

  async 'their connections are replaced if they go silent, and end with the client'(t, { single }) {
    const { primary } = await startReplicated(t);
    const proxy = await startProxy(t, primary);
    const redis = await single(t, proxy);
    await serveMany(redis);
    const deliver = proxy.stall({ spared: 1 });
    await serveMany(redis);
    deliver();
    await redis.close();
    await until(async () => (await stat(primary, 'connected_clients')) === 1);
  },
};

export function testViews(t, driver) {
  return t.test(`${driver.name}: views`, { concurrency: 2 }, async (t) => {
    await Promise.all(Object.entries(CASES).map(([name, run]) => t.test(name, (t) => run(t, driver))));
  });
}
