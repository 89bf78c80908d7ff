// Waiters: their order, their connections, and outages.
import assert from 'node:assert/strict';
import { describe, test } from 'node:test';
import { setTimeout as sleep } from 'node:timers/promises';
import { Lockfence, LockHeld, NoQuorum } from 'lockfence';
import { orderOf } from '../dist/protocol/order.js';
import {
  DRIVERS,
  defer,
  host,
  ioredis,
  nodeRedis,
  serve,
  startProxy,
  stat,
  times,
  until,
  waitersAt,
} from './helpers.js';
import { startCluster } from './servers.js';

/** Resolves when the lock has been granted, and is free again. */
function untilGivenBack(server, name) {
  return until(async () => (await server.run(`LOCK.INFO ${name}`))?.state === 'free', 20_000);
}

describe('waiting', { concurrency: 4 }, () => {
  for (const { name, single } of DRIVERS) {
    test(`${name}: waiters are served in order, over one connection, with two requests each`, async (t) => {
      const server = await serve(t);
      const redis = await single(t, server);
      await server.run('CONFIG RESETSTAT');
      const order = [];
      await times(200, (index) => new Lockfence(redis).using('a', {}, () => order.push(index)));
      assert.deepEqual(order, [...order.keys()]);
      assert((await stat(server, 'total_connections_received')) <= 2);
      assert((await stat(server, 'cmdstat_lock.acquire')) + (await stat(server, 'cmdstat_lock.release')) < 420);
    });

    test(`${name}: a waiter stays in the database that its client has selected`, async (t) => {
      const server = await serve(t);
      const redis = await single(t, server);
      await redis.select(3);
      const locks = new Lockfence(redis);
      const lock = await locks.acquire('a');
      const next = locks.acquire('a');
      await assert.rejects(locks.acquire('a', { wait: 300 }), LockHeld);
      assert.equal(await Promise.race([next, 'waits']), 'waits');
      await lock.release();
      await (await next).check();
    });

    test(`${name}: closing the client ends its waits and their connections`, async (t) => {
      const server = await serve(t);
      const redis = await single(t, server);
      await server.run('LOCK.ACQUIRE a other 600000');
      const waits = times(3, () => assert.rejects(new Lockfence(redis).acquire('a'), NoQuorum));
      await until(() => waitersAt(server, 'a'));
      await redis.disconnect();
      await waits;
      await until(async () => (await stat(server, 'connected_clients')) === 1);
    });
  }

  test('waiters behind the first time out and are cancelled on their own', async (t) => {
    const locks = new Lockfence(await ioredis.single(t, await serve(t)));
    const lock = await locks.acquire('a');
    const first = new AbortController();
    const cancelled = times(2000, () => assert.rejects(locks.acquire('a', { signal: first.signal }), /aborted/));
    const last = locks.acquire('a', { wait: 2 ** 40 });
    await assert.rejects(locks.acquire('a', { wait: 20 }), LockHeld);
    await assert.rejects(locks.acquire('a', { signal: AbortSignal.timeout(20) }), { name: 'TimeoutError' });
    first.abort();
    await cancelled;
    await lock.release();
    assert((await last).token > lock.token);
  });

  test('waiters beyond the bound of connections have a place, and give it up', async (t) => {
    const server = await serve(t);
    const locks = new Lockfence(await ioredis.single(t, server));
    await times(60, (index) => server.run(`LOCK.ACQUIRE a${index} other 600000`));
    const cancelled = new AbortController();
    const wait = (index) => locks.using(`a${index}`, { signal: cancelled.signal }, () => 1).catch(() => 0);
    const [waits, last] = [times(59, wait), wait(59)];
    await times(60, (index) => until(() => waitersAt(server, `a${index}`)));
    assert((await stat(server, 'blocked_clients')) <= 48);
    await server.run('LOCK.RELEASE a59 other');
    assert.equal(await last, 1);
    await until(async () => (await server.run('LOCK.INFO a59')).state === 'free');
    cancelled.abort();
    assert.deepEqual(await waits, Array(59).fill(0));
    await times(60, (index) => until(async () => !(await waitersAt(server, `a${index}`))));
  });

  for (const [kind, within] of Object.entries({
    wait: (ms) => ({ wait: ms }),
    signal: (ms) => ({ signal: AbortSignal.timeout(ms) }),
  })) {
    test(`after the first waiter's ${kind} has run out, the one with the most time left goes next`, async (t) => {
      const locks = new Lockfence(await ioredis.single(t, await serve(t)));
      const lock = await locks.acquire('a');
      const first = assert.rejects(locks.acquire('a', within(100)));
      const order = [];
      const others = times(3, (index) => locks.using('a', within(60_000 + 1000 * index), () => order.push(index)));
      await first;
      await lock.release();
      await others;
      assert.deepEqual(order, [2, 0, 1]);
    });
  }

  test('after a waiter is cancelled that has mostly stood in line, the latest one goes next', async (t) => {
    const locks = new Lockfence(await ioredis.single(t, await serve(t)));
    const lock = await locks.acquire('a');
    const callers = await times(5, () => new AbortController());
    const order = [];
    const waits = callers.map(({ signal }, index) => locks.using('a', { signal }, () => order.push(index)));
    // The first caller has never stood in line, so the second goes next. It hangs up as soon as it has its turn.
    await sleep(500);
    for (const index of [0, 1]) {
      callers[index].abort();
      waits[index].catch(() => {});
      await new Promise((resolve) => process.nextTick(resolve));
    }
    await lock.release();
    await Promise.allSettled(waits);
    assert.deepEqual(order, [4, 2, 3]);
  });

  test('a waiter that is cancelled at its turn leaves the others in order', async (t) => {
    const locks = new Lockfence(await ioredis.single(t, await serve(t)));
    const lock = await locks.acquire('a');
    const callers = await times(7, () => new AbortController());
    const order = [];
    const work = async (index) => {
      order.push(index);
      await locks.info('a');
      if (index < 4) callers[index + 1].abort();
    };
    const waits = callers.map(({ signal }, index) => locks.using('a', { signal }, () => work(index)));
    // They spend most of their wait in line.
    await sleep(300);
    await Promise.allSettled([...waits, lock.release()]);
    assert.deepEqual(order, [0, 2, 4, 5, 6]);
  });

  test('a wait that times out leaves no place behind', async (t) => {
    const server = await serve(t);
    await server.run('LOCK.ACQUIRE a other 600000');
    const locks = new Lockfence(await ioredis.single(t, server));
    await assert.rejects(locks.acquire('a', { wait: 500 }), LockHeld);
    await locks.info('a');
    assert.equal(await waitersAt(server, 'a'), 0);
  });

  test('waiters back off from a full queue, and get the lock', async (t) => {
    const server = await serve(t, { lines: ['lockfence.max-waiters-per-lock 1'] });
    await server.run('LOCK.ACQUIRE a other 600000');
    const waits = times(3, async () => new Lockfence(await ioredis.single(t, server)).using('a', {}, () => 1));
    await until(async () => /errorstat_QUEUEFULL/.test(await server.run('INFO errorstats')));
    await server.run('LOCK.RELEASE a other');
    assert.deepEqual(await waits, [1, 1, 1]);
  });

  test('a wait outlasts an outage that is longer than the ttl', async (t) => {
    const server = await serve(t, { lines: ['min-replicas-to-write 1'] });
    const locks = new Lockfence(await nodeRedis.single(t, server));
    const waiting = locks.acquire('a', { ttl: 500 });
    await assert.rejects(locks.acquire('a', { wait: 1200 }), { name: 'NoQuorum', message: /NOREPLICAS/ });
    await server.run('CONFIG SET min-replicas-to-write 0');
    assert((await waiting).token > 0);
  });

  test('a release that fails is repeated', async (t) => {
    const server = await serve(t);
    const lock = await new Lockfence(await nodeRedis.single(t, server)).acquire('a', { ttl: 600_000 });
    await server.run('CONFIG SET min-replicas-to-write 1');
    await lock.release();
    assert.equal((await server.run('LOCK.INFO a')).state, 'held');
    await server.run('CONFIG SET min-replicas-to-write 0');
    await until(async () => (await server.run('LOCK.INFO a')).state === 'free');
  });

  test('a release that the client repeats after a reconnect reports no loss, even if a waiter has the lock', async (t) => {
    const servers = await times(3, () => serve(t));
    const proxies = await times(3, (at) => startProxy(t, servers[at]));
    const sentinel = await serve(t, {
      lines: [`sentinel monitor main ${host} ${proxies[0].port} 1`],
      isSentinel: true,
    });
    const clients = await times(3, (at) => ioredis.single(t, proxies[at], { retryStrategy: () => 1 }));
    for (const [name, redis] of Object.entries({
      one: [clients[0]],
      three: clients,
      sentinel: [await nodeRedis.sentinel(t, [sentinel])],
    })) {
      const lock = await new Lockfence(redis).acquire(name, { ttl: 600_000 });
      for (const [at, server] of servers.slice(0, redis.length).entries()) {
        await until(() => server.run(`LOCK.INFO ${name}`));
        await server.run(`LOCK.ACQUIRE ${name} waiter 600000 KEEP 60000`);
        proxies[at].cutAfter = /LOCK.RELEASE/;
      }
      await lock.release();
      assert.equal(lock.signal.aborted, false);
      await until(() => proxies.every(({ cutAfter }) => !cutAfter));
      await until(() => servers[0].run(`LOCK.ACQUIRE ${name} waiter 600000`));
    }
  });

  const quorumOf = async (t, servers) => new Lockfence(await Promise.all(servers.map((at) => ioredis.single(t, at))));

  test('a cancelled acquire that an ioredis cluster repeats after its release leaves no lease', async (t) => {
    const servers = await startCluster();
    for (const server of servers) defer(t, () => server.stop());
    const redis = await ioredis.cluster(t, servers, { retryDelayOnFailover: 500 });
    const [server] = servers;
    await server.run('CLIENT PAUSE 60000 WRITE');
    const controller = new AbortController();
    const acquiring = new Lockfence(redis).acquire('b', { ttl: 600_000, signal: controller.signal });
    await until(() => stat(server, 'blocked_clients'));
    redis.once('-node', () => controller.abort());
    await server.run('CLIENT KILL TYPE normal');
    await Promise.all([server.run('CLIENT UNPAUSE'), assert.rejects(acquiring, { name: 'AbortError' })]);
    await untilGivenBack(server, 'b');
  });

  test('a cancelled acquire that a hook of node-redis sends after its release leaves no lease', async (t) => {
    const server = await serve(t);
    const redis = await nodeRedis.single(t, server);
    const send = redis.sendCommand.bind(redis);
    const controller = new AbortController();
    redis.sendCommand = async (words, options) => {
      if (words[0] !== 'LOCK.ACQUIRE') return send(words, options);
      // A release that finds no lease is sent once more.
      await until(async () => (await stat(server, 'cmdstat_lock.release')) === 2);
      return send(words, options);
    };
    const acquiring = new Lockfence(redis).acquire('a', { ttl: 600_000, signal: controller.signal });
    controller.abort();
    await assert.rejects(acquiring, { name: 'AbortError' });
    await untilGivenBack(server, 'a');
  });

  test("a cancelled wait's last request, if it is sent after its release, leaves no lease", async (t) => {
    const server = await serve(t);
    const redis = await nodeRedis.single(t, server);
    const send = redis.sendCommand.bind(redis);
    const controller = new AbortController();
    let late;
    // Behind a hook, a lock that is granted after a wait is verified through the client.
    redis.sendCommand = async (words, options) => {
      if (!words.includes('KEEP') || (await server.run('LOCK.INFO a')).owner !== words[2]) return send(words, options);
      controller.abort();
      late = untilGivenBack(server, 'a').then(() => send(words, options));
      return late;
    };
    await server.run('LOCK.ACQUIRE a other 600000');
    const acquiring = new Lockfence(redis).acquire('a', { ttl: 600_000, signal: controller.signal });
    await until(() => waitersAt(server, 'a'));
    await Promise.all([server.run('LOCK.RELEASE a other'), assert.rejects(acquiring, { name: 'AbortError' })]);
    assert(await late);
    await untilGivenBack(server, 'a');
  });

  test('the waiters for a quorum queue at a server', async (t) => {
    const servers = await times(3, () => serve(t));
    const lock = await (await quorumOf(t, servers)).acquire('a');
    const waits = [];
    for (let index = 0; index < 3; index++) {
      const locks = await quorumOf(t, [...servers.slice(index), ...servers.slice(0, index)]);
      waits.push(locks.using('a', {}, ({ token }) => token));
      await until(async () => (await waitersAt(servers, 'a')) > index);
    }
    await lock.release();
    assert.equal(new Set(await Promise.all(waits)).size, 3);
  });

  test('"held" from a majority is LockHeld, although a server lacks the module', async (t) => {
    const servers = await times(3, (index) => serve(t, { hasModule: index > 0 }));
    const locks = await quorumOf(t, servers);
    const lock = await locks.acquire('a');
    for (let i = 0; i < 20; i++) await assert.rejects(locks.acquire('a', { wait: 0 }), LockHeld);
    const next = locks.acquire('a');
    await sleep(50);
    await lock.release();
    assert((await next).token > lock.token);
  });

  test('a lease on one server alone does not block a free majority', async (t) => {
    const servers = await times(3, () => serve(t));
    const locks = await quorumOf(t, servers);
    const [first] = orderOf(
      'a',
      servers.map(({ port }) => `${host}:${port}/0`),
    );
    await servers[first].run('LOCK.ACQUIRE a ghost 600000');
    assert.equal(await locks.using('a', { wait: 60_000 }, () => 'done'), 'done');
  });

  test('one server has one vote', async (t) => {
    const [twice, other] = await times(2, () => serve(t));
    await other.run('LOCK.ACQUIRE a other 600000');
    await assert.rejects((await quorumOf(t, [twice, twice, other])).acquire('a'), /are the same server/);
    await until(async () => (await twice.run('LOCK.INFO a')).state === 'free');
  });

  test('a waiter leaves the queue when two clients turn out to lead to one server', async (t) => {
    const [twice, other] = await times(2, () => serve(t));
    await other.run('LOCK.ACQUIRE a other 600000');
    // With a waiter, this server has the queue.
    new Lockfence(await ioredis.single(t, other)).acquire('a').catch(() => {});
    await until(() => waitersAt(other, 'a'));
    const [slow, ...rest] = await Promise.all([twice, twice, other].map((at) => ioredis.single(t, at)));
    const queued = until(async () => (await waitersAt(other, 'a')) === 2);
    const call = slow.call.bind(slow);
    slow.call = (...words) => (words[0] === 'INFO' ? queued.then(() => call(...words)) : call(...words));
    await assert.rejects(new Lockfence([slow, ...rest]).acquire('a', { wait: 30_000 }), /are the same server/);
  });
});
