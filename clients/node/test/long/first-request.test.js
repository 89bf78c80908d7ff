// ioredis needs many round trips to find a distant primary. They do not count as that server's time to answer.
import assert from 'node:assert/strict';
import { describe, test } from 'node:test';
import { setTimeout as sleep } from 'node:timers/promises';
import * as ioredis6 from 'ioredis';
import * as ioredis5 from 'ioredis-5';
import { Lockfence, NoQuorum } from 'lockfence';
import { ANSWER_MS } from '../../dist/protocol/timeout.js';
import { defer, host, ioredis, startProxy } from '../helpers.js';
import { startCluster, startSentinel } from '../servers.js';

const CONNECTING_MS = ANSWER_MS + 400;
/** Timers count whole milliseconds. */
const ROUNDING_MS = 20;
const NEVER = new Promise(() => {});

const SETUPS = {
  cluster: {
    start: startCluster,
    open: ({ Cluster }, seed, options) => new Cluster([seed], { slotsRefreshTimeout: 60_000, ...options }),
  },
  sentinel: {
    start: startSentinel,
    open: ({ Redis }, seed, options) => new Redis({ name: 'main', sentinels: [seed], ...options }),
  },
};

/** A new client, whose requests wait for the promise that `before` returns, and a lock for it to resume. */
async function start(t, driver, setup, before, options) {
  const servers = await SETUPS[setup].start();
  const natMap = {};
  for (const server of servers) {
    defer(t, () => server.stop());
    const { port } = Object.assign(await startProxy(t, server), { before });
    natMap[`${host}:${server.port}`] = { host, port };
  }
  const near = new Lockfence(await ioredis[setup](t, servers.slice(-1)));
  const detached = await (await near.acquire('detached', { ttl: 600_000 })).detach();
  const redis = SETUPS[setup].open(driver, Object.values(natMap).at(-1), { natMap, ...options });
  redis.on('error', () => {});
  defer(t, () => redis.disconnect());
  return { redis, locks: new Lockfence(redis), detached };
}

function firstRequests({ locks, detached }) {
  return { try: locks.acquire('free', { wait: 0 }), resume: locks.resume(detached), info: locks.info('detached') };
}

/** Holds all requests back for a while after the first. Resolves to the moment at which it lets them go. */
function slowStart() {
  let ended;
  return () => (ended ??= sleep(CONNECTING_MS).then(() => performance.now()));
}

describe('first requests', { concurrency: 4 }, () => {
  for (const [name, driver] of Object.entries({ ioredis6, ioredis5 })) {
    for (const setup of Object.keys(SETUPS)) {
      for (const lazyConnect of [false, true]) {
        test(`${name}, ${setup}, lazyConnect ${lazyConnect}: they outlast the connecting`, async (t) => {
          const requests = firstRequests(await start(t, driver, setup, slowStart(), { lazyConnect }));
          const [lock, resumed, info] = await Promise.all(Object.values(requests));
          assert.equal(info.token, resumed.token);
          await Promise.all([lock.release(), resumed.release()]);
        });
      }

      test(`${name}, ${setup}: the server then has its whole time to answer`, async (t) => {
        const connecting = slowStart();
        const client = await start(t, driver, setup, (bytes) => (/LOCK\./i.test(bytes) ? NEVER : connecting()));
        const failures = Object.entries(firstRequests(client)).map(async ([kind, request]) => {
          await assert.rejects(request, NoQuorum);
          return { kind, ms: performance.now() - (await connecting()) };
        });
        const early = (await Promise.all(failures)).filter(({ ms }) => ms < ANSWER_MS - ROUNDING_MS);
        assert.deepEqual(early, []);
      });

      test(`${name}, ${setup}: they fail if the connecting never ends`, async (t) => {
        const requests = firstRequests(await start(t, driver, setup, () => NEVER));
        await Promise.all(Object.values(requests).map((request) => assert.rejects(request, NoQuorum)));
      });
    }
  }

  test('without an offline queue, info fails while the client still connects', async (t) => {
    const { redis, locks } = await start(t, ioredis6, 'cluster', slowStart(), { enableOfflineQueue: false });
    await assert.rejects(locks.info('free'), NoQuorum);
    assert.equal(redis.status, 'connecting');
  });
});
