// The kinds of lock, and handing one over.
import assert from 'node:assert/strict';
import { EventEmitter } from 'node:events';
import { readFileSync } from 'node:fs';
import { describe, test } from 'node:test';
import { Fenced, Lockfence, LockHeld, LockLost } from 'lockfence';
import Redlock, { ExecutionError, Lock } from 'lockfence/redlock';
import {
  createMultiDbClient,
  createMultiDbClientPool,
  createMultiDbCluster,
  createMultiDbSentinel,
  RESP_TYPES,
} from 'redis';
import { format, parse } from '../dist/api/detached.js';
import { startFaultyProxy } from './faulty-proxy.js';
import { DRIVERS, host, ioredis, nodeRedis, serve, stat, times, until, waitersAt, warningsOf } from './helpers.js';

describe('options', { concurrency: 4 }, () => {
  test('the drop-in takes its default for a setting that is undefined', async (t) => {
    const redlock = new Redlock([await ioredis.single(t, await serve(t))], { retryCount: undefined });
    assert.equal(await redlock.using(['a'], 60_000, { retryDelay: undefined }, () => 'done'), 'done');
  });

  test('an option that is undefined keeps its default', async (t) => {
    const server = await serve(t);
    const redis = await ioredis.single(t, server);
    await server.run('LOCK.ACQUIRE held other 600000');
    const locks = new Lockfence(redis, { wait: 0, name: 'web', holder: undefined });
    await assert.rejects(locks.acquire('held', { wait: undefined }), LockHeld);
    await locks.using('a', { holder: undefined }, async () => assert.equal((await locks.info('a')).holder, 'web'));
    await assert.rejects(new Lockfence(redis, { minReplicas: 1 }).acquire('b', { minReplicas: undefined }), /replicas/);
  });

  test('maxHold gives a lock up, and counts from the grant of a group', async (t) => {
    const server = await serve(t);
    const locks = new Lockfence(await ioredis.single(t, server), { ttl: 600_000, maxHold: 300 });
    const hangs = (held) => until(() => held.signal.aborted);
    await assert.rejects(locks.using('a', hangs), { name: 'LockLost', message: /maxHold/ });
    await until(async () => !(await locks.info('a')));
    await server.run('LOCK.ACQUIRE b other 800');
    await assert.rejects(locks.usingAll(['a', 'b'], hangs), /maxHold/);
    assert.equal((await server.run('LOCK.INFO a')).grants, 2);
    await assert.rejects(locks.using('c', { holdAtLeast: 6_000_000 }, hangs), /maxHold/);
    await until(async () => (await locks.info('c')).ttl > 600_000);
    await assert.rejects(locks.acquire('a', { maxHold: 0 }), /maxHold is in ms/);
  });

  test("holdAtLeast and a redlock that is handed over round up to the server's shortest lease", async (t) => {
    const redis = await ioredis.single(t, await serve(t, { lines: ['lockfence.min-ttl-ms 60000'] }));
    const locks = new Lockfence(redis, { ttl: 600_000 });
    await locks.using('a', { holdAtLeast: 30_000 }, () => {});
    const { ttl } = await locks.info('a');
    assert(ttl > 30_000 && ttl <= 60_000, ttl);
    const redlock = new Redlock([redis]);
    const { value, expiration } = await redlock.acquire(['b'], 60_000);
    await until(async () => (await locks.info('lockfence:{b}')).ttl < 60_000);
    await new Lock(redlock, ['b'], value, [], expiration).release();
    assert.equal(await locks.info('lockfence:{b}'), null);
  });

  test('an odd name gets one warning, and is used as it is', async (t) => {
    const [warnings, server] = [warningsOf(t), await serve(t)];
    const locks = new Lockfence(await ioredis.single(t, server));
    for (const name of ['job\r', 'job\r', ' job', 'j\u009bb', 'a job']) await locks.using(name, () => {});
    const names = warnings.flatMap((text) => /lock name (".*")/.exec(text)?.[1] ?? []);
    assert.deepEqual(names, ['"job\\r"', '" job"', '"j\\u009bb"']);
    assert.equal(await server.run('EXISTS job\r job'), 1);
  });

  test('clients that the library cannot use are refused by name', () => {
    const method = () => {};
    class Other {}
    for (const [client, name] of [
      [{ send: method, connect: method, bufferedAmount: 0 }, /Bun's own/],
      [{ sendCommand: method, send_command: method }, /node-redis 3/],
      [new Other(), /class Other.*FakeLockfence/],
      [undefined, /not undefined/],
    ]) {
      assert.throws(() => new Lockfence(client), name);
      assert.throws(() => new Redlock([client]), name);
    }
  });

  test('a server without the module is named as the cause', async (t) => {
    const redis = await ioredis.single(t, await serve(t, { hasModule: false }));
    const locks = new Lockfence(redis);
    for (const use of [() => locks.acquire('a'), () => locks.info('a'), () => new Redlock([redis]).acquire(['a'], 900)])
      await assert.rejects(use, /lacks the lockfence module/);
  });

  test('a name that holds other data, and the plain address of a sentinel, are named as the cause', async (t) => {
    const [server, sentinel] = await Promise.all([serve(t), serve(t, { isSentinel: true })]);
    await server.run('SET a data');
    const hints = new Map([
      [server, /choose another name for the lock/],
      [sentinel, /name the sentinels and their primary/],
    ]);
    for (const { single } of DRIVERS) {
      for (const [at, message] of hints) {
        const locks = new Lockfence(await single(t, at));
        await assert.rejects(locks.acquire('a'), { name: 'NoQuorum', message });
        await assert.rejects(locks.info('a'), { name: 'NoQuorum', message });
      }
    }
  });

  test('the drop-in reports an outage as one, also behind a process that uses redlock', async (t) => {
    const server = await serve(t);
    const redlock = new Redlock([await ioredis.single(t, server)], { retryCount: 3, retryDelay: 400 });
    await server.run('SET a redlock');
    const waiting = redlock.acquire(['a'], 60_000).catch((error) => error);
    await until(() => stat(server, 'cmdstat_eval'));
    await server.run('ACL SETUSER default -eval');
    const [vote] = (await (await waiting).attempts.at(-1)).votesAgainst.values();
    assert.deepEqual([vote.name, /NOPERM/.test(vote.message)], ['NoQuorum', true]);
  });

  test('the drop-in does not spend all of its tries on a server that hangs', async (t) => {
    const server = await serve(t);
    const redlock = new Redlock([await ioredis.single(t, server)], { retryCount: 500, retryDelay: 2, retryJitter: 0 });
    await server.run('SET a redlock');
    const waiting = redlock.acquire(['a'], 60_000).catch((error) => error);
    await until(() => stat(server, 'cmdstat_eval'));
    server.freeze();
    assert.equal((await waiting).cause.name, 'NoQuorum');
  });

  test('after a ttl that the server refuses, renewals keep the former one', async (t) => {
    const server = await serve(t);
    await server.run('CONFIG SET lockfence.max-ttl-ms 60000');
    await new Lockfence(await ioredis.single(t, server)).using('a', async (lock) => {
      assert.equal(await lock.extend(120_000), false);
      assert.equal(await lock.extend(), true);
    });
  });

  test('takes the signal of a polyfill, which is no EventTarget of Node.js', async (t) => {
    const events = new EventEmitter();
    const signal = {
      throwIfAborted() {},
      addEventListener: events.on.bind(events),
      removeEventListener: events.off.bind(events),
    };
    const locks = new Lockfence(await ioredis.single(t, await serve(t)), { signal });
    await locks.usingAll(['a', 'b'], async () => {
      const waiting = locks.acquire('a');
      signal.reason = new Error('cancelled');
      events.emit('abort');
      await assert.rejects(waiting, signal.reason);
    });
  });

  /** Breaks a lock on two of three servers. Resolves to the third, which still has the lease. */
  async function breakOnMajority(servers, name) {
    for (const server of servers) await until(async () => (await server.run(`LOCK.INFO ${name}`))?.state === 'held');
    for (const server of servers.slice(1)) await server.run(`LOCK.BREAK ${name}`);
    return servers[0];
  }

  test('holdAtLeast applies to the leases that are left of a lost lock', async (t) => {
    const servers = await times(3, () => serve(t));
    const locks = new Lockfence(await times(3, (at) => ioredis.single(t, servers[at])));
    const lock = await locks.acquire('a', { ttl: 1_200_000, holdAtLeast: 600_000, renew: false });
    const left = await breakOnMajority(servers, 'a');
    await until(() => lock.signal.aborted);
    await assert.rejects(lock.release(), LockLost);
    const ttl = async () => (await left.run('LOCK.INFO a'))['ttl-ms'];
    await until(async () => !((await ttl()) > 600_000));
    assert((await ttl()) > 400_000);
  });

  test('a resume that finds the lock lost releases the leases that are left', async (t) => {
    const servers = await times(3, () => serve(t));
    const locks = new Lockfence(await times(3, (at) => ioredis.single(t, servers[at])));
    const detached = await (await locks.acquire('a', { ttl: 600_000, holdAtLeast: 600_000 })).detach();
    const left = await breakOnMajority(servers, 'a');
    await assert.rejects(locks.resume(detached), LockLost);
    await until(async () => (await left.run('LOCK.INFO a')).state === 'free');
  });

  for (const size of [1, 3]) {
    const start = async (t) => {
      const servers = await times(size, () => serve(t));
      const [here, there] = await Promise.all(DRIVERS.map(({ single }) => times(size, (i) => single(t, servers[i]))));
      return {
        servers,
        here,
        there,
        locks: new Lockfence(here, { name: 'web/1' }),
        others: new Lockfence(there, { name: 'worker' }),
      };
    };

    test(`${size} server(s): readers share a lock, and do not overtake a writer`, async (t) => {
      const { servers, here, locks } = await start(t);
      const readers = await times(5, () => locks.acquire('a', { shared: true }));
      await assert.rejects(readers[0].fence(here[0]), /not exclusive/);
      assert.equal((await locks.info('a')).mode, 'shared');
      const order = [];
      const writer = locks.using('a', () => order.push('writer'));
      const reader = locks.using('a', { shared: true }, () => order.push('reader'));
      await until(() => waitersAt(servers, 'a'));
      await Promise.all([...readers.map((lock) => lock.release()), writer, reader]);
      assert.deepEqual(order, ['writer', 'reader']);
    });

    test(`${size} server(s): holdAtLeast, renew and extend set when the lease ends`, async (t) => {
      const { locks, others } = await start(t);
      await locks.using('cron', { holdAtLeast: 600_000, holder: 'cron' }, () => {});
      const { ttl, holder } = await others.info('cron');
      assert(ttl > 500_000 && holder === 'finished:cron');
      await locks.using('short', { holdAtLeast: 50, ttl: 600_000 }, () => {});
      await until(async () => !(await others.info('short')));

      const lock = await locks.acquire('a', { renew: false });
      assert((await lock.extend(600_000)) && (await lock.extend()) && lock.remaining > 500_000);
      await lock.extend(200);
      assert((await others.acquire('a')).token > lock.token);
      assert.match(lock.signal.reason.message, /expired/);
      assert.deepEqual([await lock.extend(), lock.remaining], [false, 0]);
    });

    test(`${size} server(s): another client resumes a detached lock`, async (t) => {
      const { servers, there, locks, others } = await start(t);
      const [old, detached] = await locks.using('zäh', async (lock) => [lock, await lock.detach()]);
      await assert.rejects(old.detach(), LockLost);
      await assert.rejects(new Lockfence([...there, ...there]).resume(detached), /was taken on/);
      const lock = await others.resume(` ${detached}\n`);
      assert.deepEqual([lock.name, lock.token, (await others.info('zäh')).holder], ['zäh', old.token, 'worker']);
      await lock.release();
      await assert.rejects(others.resume(detached), LockLost);

      const broken = await others.resume(await (await locks.acquire('b', { ttl: 600_000 })).detach());
      await until(
        async () => (await Promise.all(servers.map((at) => at.run('LOCK.BREAK b')))) && broken.signal.aborted,
      );
    });

    for (const redlockKeys of [true, false]) {
      test(`${size} server(s), redlockKeys ${redlockKeys}: a redlock is handed over by its value`, async (t) => {
        const { here, there, locks } = await start(t);
        const [web, task] = [here, there].map((clients) => new Redlock(clients, { redlockKeys, retryCount: 0 }));
        const first = await web.acquire(['a', 'b'], 60_000);
        const copy = (value = first.value) => new Lock(task, first.resources, value, [], first.expiration);
        await assert.rejects(copy('0'.repeat(32)).release(), ExecutionError);
        await copy().extend(600_000);
        assert((await locks.info('lockfence:{b}')).ttl > 500_000);
        if (size === 1) assert.equal(await copy().write('a', 'data', 1), 'OK');
        await copy().release();
        await web.acquire(['a', 'b'], 60_000, { retryCount: -1 });
        await assert.rejects(copy().extend(1000), ExecutionError);
        await assert.rejects(copy().write('a', 'data', 2), Fenced);
      });
    }
  }

  test('detached locks have the format that all libraries share', () => {
    const { valid, damaged } = JSON.parse(
      readFileSync(new URL('../../conformance/shared/detached.json', import.meta.url)),
    );
    for (const { text, name, owner, token, ttl_ms } of valid) {
      const parsed = parse(text);
      assert.deepEqual([parsed.key, parsed.owner, parsed.token, parsed.ttl], [name, owner, token, ttl_ms]);
      assert.equal(format(parsed), text);
    }
    for (const text of [...damaged, undefined]) assert.throws(() => parse(text), /^TypeError: .*damaged/);
  });

  test('a semaphore, through a client that maps the types of replies', async (t) => {
    const typeMapping = { [RESP_TYPES.MAP]: Map, [RESP_TYPES.BLOB_STRING]: Buffer, [RESP_TYPES.NUMBER]: String };
    const redis = await nodeRedis.single(t, await serve(t), { commandOptions: { typeMapping } });
    const locks = new Lockfence(redis, { limit: 3, holder: 'me' });
    const held = await times(3, () => locks.acquire('a'));
    await assert.rejects(locks.acquire('a', { wait: 20 }), LockHeld);
    const { ttl, ...info } = await locks.info('a');
    assert.deepEqual(info, { holder: 'me', token: held[0].token, mode: 'limit', holders: 3, waiters: 0 });
    const next = locks.acquire('a');
    await held[1].release();
    await (await next).check();
  });

  test('wrong options are refused', async (t) => {
    const redis = await ioredis.single(t, await serve(t));
    const locks = new Lockfence(redis);
    const wrong = {
      ttl: 0,
      wait: Number.NaN,
      limit: 1.5,
      shared: 'yes',
      renew: 0,
      holdAtLeast: '5m',
      minReplicas: -1,
      holder: 'x'.repeat(500),
    };
    for (const [option, value] of Object.entries(wrong)) {
      await assert.rejects(locks.acquire('a', { [option]: value }), new RegExp(`Error: ${option} `));
    }
    await assert.rejects(locks.acquire('a', { shared: true, limit: 2 }), /not both/);
    await assert.rejects(new Lockfence([redis, redis]).acquire('a', { limit: 2 }), /one server/);
    await assert.rejects(locks.using('a', {}), /function/);
    for (const clients of ['redis://host', [], Promise.resolve(redis)])
      assert.throws(() => new Lockfence(clients), /client/);
    assert.equal(await redis.dbsize(), 0);
  });

  test('an unknown option is refused, unless it is undefined', async (t) => {
    const redis = await ioredis.single(t, await serve(t));
    const locks = new Lockfence(redis);
    const unknown = { blocking: false };
    const refusal = { name: 'TypeError', message: /unknown option "blocking": the options are \w+/ };
    assert.throws(() => new Lockfence(redis, unknown), refusal);
    await assert.rejects(locks.using('a', unknown, assert.fail), refusal);
    await assert.rejects(locks.acquireAll(['a'], unknown), refusal);
    await assert.rejects(locks.resume('', unknown), refusal);
    await assert.rejects(locks.acquire('a', 5000), /unknown option "5000"/);
    assert.equal(await redis.dbsize(), 0);
    await locks.usingAll(['a'], { blocking: undefined }, async (group) => {
      for (const held of [group, ...group.locks]) await assert.rejects(held.fence(redis, unknown), refusal);
    });
    const warnings = warningsOf(t);
    await new Redlock([redis], { lockScript: '' }).using(['b'], 60_000, () => {});
    assert.match(warnings.join(), /ignores the unknown option "lockScript"/);
  });

  test('a holdAtLeast that the server refuses is an error', async (t) => {
    const server = await serve(t, { lines: ['lockfence.max-ttl-ms 60000'] });
    const locks = new Lockfence(await ioredis.single(t, server), { ttl: 60_000, holdAtLeast: 600_000 });
    const refusal = { name: 'NoQuorum', message: /could not be kept for holdAtLeast.*max-ttl-ms/ };
    const work = () => {};
    await assert.rejects(locks.using('a', work), refusal);
    await assert.rejects(locks.usingAll(['b', 'c'], work), refusal);
    assert(await locks.info('a'));
  });

  test('a holdAtLeast that a retry confirms is no error', async (t) => {
    const server = await serve(t);
    const proxy = await startFaultyProxy(t, server);
    const lock = await new Lockfence(await ioredis.single(t, proxy)).acquire('a', { holdAtLeast: 600_000 });
    let extensions = 0;
    proxy.refuse = (line) => line.startsWith('LOCK.EXTEND') && extensions++ === 0 && 'NOREPLICAS one is missing';
    await lock.release();
    assert.equal(extensions, 2);
    assert((await server.run('LOCK.INFO a'))['ttl-ms'] > 500_000);
  });

  test('a lease that ends while its holdAtLeast is retried is no lost lock', async (t) => {
    const server = await serve(t);
    const redis = await ioredis.single(t, server);
    const lock = await new Lockfence(redis).acquire('a', { holdAtLeast: 600_000 });
    await server.run('CONFIG SET min-replicas-to-write 1');
    const endLease = async () => {
      await until(async () => (await server.run('INFO errorstats')).includes('NOREPLICAS'));
      await redis.pipeline().config('SET', 'min-replicas-to-write', 0).del('a').exec();
    };
    await Promise.all([assert.rejects(lock.release(), { name: 'NoQuorum' }), endLease()]);
  });

  test('an unconfirmed holdAtLeast is no error if the lease covers it', async (t) => {
    const server = await serve(t);
    const lock = await new Lockfence(await ioredis.single(t, server)).acquire('a', {
      ttl: 900_000,
      holdAtLeast: 600_000,
    });
    await server.run('ACL SETUSER default -lock.extend');
    await lock.release();
    assert((await server.run('LOCK.INFO a'))['ttl-ms'] > 600_000);
  });

  test("node-redis's multi-database clients are refused, also for a fence", async (t) => {
    const server = await serve(t);
    const lock = await new Lockfence(await ioredis.single(t, server)).acquire('a');
    const { url, port } = server;
    for (const [create, options] of [
      [createMultiDbClient, { url }],
      [createMultiDbClientPool, { url }],
      [createMultiDbCluster, { rootNodes: [{ url }] }],
      [createMultiDbSentinel, { name: 'main', sentinelRootNodes: [{ host, port }] }],
    ]) {
      const { client } = create({ databases: [{ options }, { options }] });
      for (const redis of [client, client.withTypeMapping({})]) {
        assert.throws(() => new Lockfence(redis), /multi-database client/);
        assert.throws(() => new Redlock([redis]), /multi-database client/);
        await assert.rejects(lock.fence(redis), /multi-database client/);
      }
    }
  });
});
