// A fenced write is a command of the user's client.
import assert from 'node:assert/strict';
import { after, before, describe, test } from 'node:test';
import { setTimeout as sleep } from 'node:timers/promises';
import { Redis } from 'ioredis';
import { Lockfence } from 'lockfence';
import { FakeLockfence } from 'lockfence/testing';
import { RESP_TYPES } from 'redis';
import {
  ALL_DRIVERS,
  DRIVERS,
  host,
  ioredis,
  nodeRedis,
  serve,
  socketTimeoutOptions,
  startProxy,
  stat,
  timeoutOptions,
  until,
  warningsOf,
} from './helpers.js';
import { startCluster, startServer } from './servers.js';

const IOREDIS = ALL_DRIVERS.filter(({ name }) => name.startsWith('ioredis'));
const NODE_REDIS = ALL_DRIVERS.filter(({ name }) => name.startsWith('node-redis'));
const IN_DOUBT = /may or may not have run/;

let server;
before(async () => {
  server = await startServer();
});
after(() => server.stop());

/** Sends the client's commands and fenced ones in turn, and awaits none before the next. */
async function assertOrder(redis, writer, key) {
  const replies = await Promise.all([
    redis.set(key, 'a'),
    writer.write(key, 'b', 'GET'),
    redis.append(key, 'c'),
    writer.transaction((tx) => tx.write(key, 'd', 'GET')),
    redis.get(key),
  ]);
  assert.deepEqual(replies, ['OK', 'a', 2, ['bc'], 'd']);
}

describe('writes', { concurrency: 4 }, () => {
  for (const { name, single } of ALL_DRIVERS) {
    test(`${name}: they keep their order with the client's commands`, async (t) => {
      const ofIoredis = [{ enableAutoPipelining: true }, { enableAutoPipelining: true, keyPrefix: 'app:' }];
      for (const options of [timeoutOptions(60_000), ...(name.startsWith('ioredis') ? ofIoredis : [])]) {
        const redis = await single(t, server, options);
        await new Lockfence(redis).using(`order:${name}`, async (lock) => {
          await assertOrder(redis, lock, `${name}:data`);
          await assertOrder(redis, await lock.fence(redis), `${name}:data`);
        });
      }
    });
  }

  test('they keep their order with the automatic pipelines of a cluster, and pass a hook', async (t) => {
    const servers = await startCluster();
    try {
      for (const { name, cluster } of IOREDIS) {
        for (const options of [{}, { keyPrefix: 'app:' }]) {
          const redis = await cluster(t, servers, { enableAutoPipelining: true, ...options });
          const locks = new Lockfence(redis);
          await locks.using(`{${name}}`, async (lock) => {
            await assertOrder(redis, lock, `{${name}}:data`);
            await assertOrder(redis, await lock.fence(redis), `{${name}}:data`);
          });
          const { mock } = t.mock.method(redis, 'call');
          await locks.using(`{${name}}`, (lock) => assertOrder(redis, lock, `{${name}}:data`));
          assert(mock.calls.some((call) => call.arguments[0] === 'FENCE.WRITE'));
          redis.disconnect();
        }
      }
      for (const each of servers) assert.doesNotMatch(await each.run('INFO errorstats'), /MOVED/);
    } finally {
      await Promise.all(servers.map((each) => each.stop()));
    }
  });

  for (const { name, single } of DRIVERS) {
    test(`${name}: a write stays behind a command that blocks`, async (t) => {
      const redis = await single(t, server);
      await new Lockfence(redis).using(`blocked:${name}`, async (lock) => {
        const popped = (redis.blpop ?? redis.blPop).call(redis, `${name}:jobs`, 0);
        const running = redis.set(`${name}:state`, 'running');
        await until(() => lock.extend());
        const done = lock.write(`${name}:state`, 'done');
        await server.run(`LPUSH ${name}:jobs 1`);
        await Promise.all([popped, running, done]);
      });
      assert.equal(await redis.get(`${name}:state`), 'done');
    });
  }

  test('with Sentinel, the write of a fence that was idle keeps its turn', async (t) => {
    const sentinel = await serve(t, { lines: [`sentinel monitor main ${host} ${server.port} 1`], isSentinel: true });
    await new Lockfence(await ioredis.single(t, server)).using('idle', async (lock) => {
      const clients = await Promise.all(DRIVERS.map((driver) => driver.sentinel(t, [sentinel])));
      const fences = await Promise.all(clients.map((redis) => lock.fence(redis)));
      await sleep(6000);
      for (const [index, redis] of clients.entries()) await assertOrder(redis, fences[index], 'idle:data');
    });
  });

  for (const { name, single } of IOREDIS) {
    test(`${name}: a late hook on \`call\` sees a write, which is not sent twice`, async (t) => {
      const proxy = await startProxy(t, server);
      const redis = await single(t, proxy, { enableAutoPipelining: name === 'ioredis' });
      const call = redis.call.bind(redis);
      redis.call = async (command, ...args) => {
        await new Promise(setImmediate);
        return call(command, ...args.map((arg) => (arg === 'count' ? `${name}:count` : arg)));
      };
      await new Lockfence(redis).using(`hook:${name}`, async (lock) => {
        proxy.cutAfter = /FENCE.CALL/;
        await assert.rejects(lock.call('INCR', 'count'), IN_DOUBT);
        proxy.cutAfter = /EVAL/;
        await assert.rejects(
          lock.transaction((tx) => tx.call('INCR', 'count')),
          IN_DOUBT,
        );
      });
      assert.equal(await redis.get(`${name}:count`), '2');
    });
  }

  test('of two equal writes that a hook swaps, neither is sent twice', async (t) => {
    const proxy = await startProxy(t, server);
    const redis = await ioredis.single(t, proxy);
    const call = redis.call.bind(redis);
    const gates = [];
    redis.call = async (...words) => {
      if (words[0] === 'FENCE.CALL') await new Promise((open) => gates.push(open));
      return call(...words);
    };
    await new Lockfence(redis).using('twins', async (lock) => {
      const [first, second] = [0, 1].map(() => lock.call('INCR', 'twins:count'));
      gates[1]();
      assert.equal(await second, 1);
      proxy.cutAfter = /FENCE.CALL/;
      gates[0]();
      await assert.rejects(first, IN_DOUBT);
    });
    assert.equal(await redis.get('twins:count'), '2');
  });

  test('a client with a key prefix or a cache reads through the fence, as DRIVERS.md says', async (t) => {
    for (const { name, single } of DRIVERS) {
      const prefixed = await single(t, server, { keyPrefix: 'app:' });
      const plain = prefixed.duplicate({ keyPrefix: '', lazyConnect: true });
      await plain.connect();
      t.after(() => plain.disconnect());
      await prefixed.set(`${name}:visits`, 1);
      await new Lockfence(plain).using(`app:read:${name}`, async (lock) => {
        await assert.rejects(new Lockfence(prefixed).acquire(`read:${name}`, { wait: 0 }), { name: 'LockHeld' });
        await lock.write(`app:${name}:visits`, Number(await lock.call('GET', `app:${name}:visits`)) + 1);
      });
      assert.equal(await prefixed.get(`${name}:visits`), '2');
    }
    const own = await serve(t);
    const cached = await nodeRedis.single(t, own, { RESP: 3, clientSideCache: {} });
    await cached.set('data', 'value');
    await new Lockfence(cached).using('a', async (lock) => {
      for (let round = 0; round < 3; round++)
        assert.deepEqual([await cached.get('data'), await lock.call('GET', 'data')], ['value', 'value']);
    });
    assert.equal(await stat(own, 'cmdstat_fence.call'), 3);
  });

  for (const { name, sentinel } of NODE_REDIS) {
    test(`${name}: the hook of a Sentinel client sees a write, which is not sent twice`, async (t) => {
      // Sentinels of one server find each other, and the client would follow another test's.
      const proxy = await startProxy(t, await serve(t));
      const watcher = await serve(t, { lines: [`sentinel monitor main ${host} ${proxy.port} 1`], isSentinel: true });
      const redis = await sentinel(t, [watcher]);
      const send = redis.sendCommand.bind(redis);
      redis.sendCommand = (isReadonly, words, options) =>
        send(isReadonly, words[0] === 'FENCE.CALL' ? words.with(-1, `${name}:count`) : words, options);
      const lock = await new Lockfence(redis).acquire(`hook:${name}`);
      proxy.cutAfter = /FENCE.CALL/;
      await assert.rejects(lock.call('INCR', 'count'), IN_DOUBT);
      assert.equal(await redis.get(`${name}:count`), '1');
    });
  }

  for (const { name, single } of NODE_REDIS) {
    test(`${name}: with a socket timeout, a client-side cache has the holder's own writes`, async (t) => {
      // Invalidations reach the client late, and the library's connection is quick.
      const proxy = await startProxy(t, server);
      proxy.replyDelay = 100;
      const redis = await single(t, proxy, { ...socketTimeoutOptions(proxy, 60_000), RESP: 3, clientSideCache: {} });
      proxy.replyDelay = 0;
      const key = `${name}:cached`;
      await new Lockfence(redis).using(`cache:${name}`, async (lock) => {
        for (let round = 0; round < 2; round++) {
          await lock.write(key, Number(await redis.get(key)) + 1);
          const next = Number(await redis.get(key)) + 1;
          await lock.transaction((tx) => tx.write(key, next));
        }
      });
      assert.equal(await server.run(`GET ${key}`), '4');
    });
  }

  test('a subclass of ioredis may have private fields', async (t) => {
    class Counting extends Redis {
      #seen = [];
      call(...words) {
        this.#seen.push(words[0]);
        return super.call(...words);
      }
      seen = () => this.#seen;
    }
    const redis = new Counting({ host, port: server.port });
    t.after(() => redis.disconnect());
    await new Lockfence(redis).using('subclass', (lock) => lock.write('subclass:data', 1));
    assert(redis.seen().includes('FENCE.WRITE'));
  });

  test("a later patch of node-redis's class takes effect", async (t) => {
    const redis = await nodeRedis.single(t, server, { modules: {} });
    await new Lockfence(redis).using('patched', () => {});
    const { mock } = t.mock.method(Object.getPrototypeOf(redis._self), 'sendCommand');
    await redis.get('patched:data');
    assert(mock.calls.some((call) => call.arguments[0][1] === 'patched:data'));
  });

  test('a write that was never sent is not in doubt', async (t) => {
    for (const { name, single } of DRIVERS) {
      const redis = await single(t, server);
      const lock = await new Lockfence(redis).acquire(`unsent:${name}`);
      const breaker = t.mock.method(redis, 'sendCommand', () => Promise.reject(new Error('the circuit is open')));
      await assert.rejects(lock.write('unsent', 1), { message: 'the circuit is open' });
      breaker.mock.restore();
      await redis.quit();
      await until(() => redis.status === 'end' || redis.isOpen === false);
      await assert.rejects(lock.write('unsent', 1), /closed\.?$/);
    }
  });

  for (const { name, single } of ALL_DRIVERS) {
    test(`${name}: the fake gives the replies and refusals of the server`, async (t) => {
      const redis = await single(t, server);
      const [hash, set] = [`${name}:hash`, `${name}:set`];
      const commands = [
        ['hset', hash, 'a', 1],
        ['hgetall', hash],
        ['ZADD', set, 1.5, 'a'],
        ['ZRANGE', set, 0, -1, 'WITHSCORES'],
        ['ZSCORE', set, 'a'],
        ['GET', hash],
        ['GET'],
        ['MULTI'],
        ['WAIT', 0, 0],
        ['NOTHING'],
      ];
      const resultsOf = async (locks) => {
        await redis.del([hash, set]);
        const results = [];
        await locks.using(`shapes:${name}`, async (lock) => {
          for (const words of commands) {
            results.push(await lock.call(...words).catch(() => 'refused'));
            results.push(await lock.transaction((tx) => tx.call(...words)).catch(() => 'refused'));
          }
        });
        return [...results, await locks.acquire(hash).catch(({ name }) => name)];
      };
      assert.deepEqual(await resultsOf(new FakeLockfence(redis)), await resultsOf(new Lockfence(redis)));
    });
  }

  test('binary replies are not damaged in silence', async (t) => {
    const bytes = Buffer.from([0xff, 0]);
    const popWith = (redis) =>
      new Lockfence(redis).using('binary', async (lock) => {
        await lock.call('RPUSH', 'items', bytes, 'text');
        return lock.call('LPOP', 'items', 2);
      });
    for (const { single } of IOREDIS) {
      const redis = await single(t, server);
      redis.call = redis.callBuffer;
      assert.deepEqual(await popWith(redis), [bytes, Buffer.from('text')]);
    }
    const redis = await nodeRedis.single(t, server);
    assert.deepEqual((await popWith(redis.withTypeMapping({ [RESP_TYPES.BLOB_STRING]: Buffer })))[0], bytes);
    const warnings = warningsOf(t);
    for (const { single } of DRIVERS) assert.deepEqual(await popWith(await single(t, server)), ['\ufffd\0', 'text']);
    await until(() => warnings.some((text) => text.includes('binary')));
  });

  for (const { name, single } of IOREDIS) {
    test(`${name}: reconnectOnError sends a write again that a replica has refused`, async (t) => {
      const server = await serve(t);
      const reconnectOnError = () => {
        void server.run('REPLICAOF NO ONE');
        return 2;
      };
      const lock = await new Lockfence(await single(t, server, { reconnectOnError })).acquire('a', { ttl: 600_000 });
      // This primary does not send its data before the test ends.
      const primary = await serve(t, { lines: ['repl-diskless-sync-delay 600'] });

      await server.run(`REPLICAOF ${host} ${primary.port}`);
      assert.equal(await lock.call('INCR', 'count'), 1);
      await server.run(`REPLICAOF ${host} ${primary.port}`);
      assert.deepEqual(await lock.transaction((tx) => tx.call('INCR', 'count')), [2]);
    });
  }
});

for (const { name, single } of DRIVERS) {
  test(`${name}: QUEUED in the program's open MULTI does not pass for a valid token`, async (t) => {
    const server = await serve(t);
    const redis = await single(t, server);
    const send = (word) => (redis.call ? redis.call(word) : redis.sendCommand([word]));
    const locks = new Lockfence(redis, { ttl: 600_000 });
    const [lock, group] = [await locks.acquire('a'), await locks.acquireAll(['b', 'c'])];
    const fence = await lock.fence(redis, 'fence');
    await send('MULTI');
    for (const ask of [() => lock.check(), () => group.check(), () => fence.advance()])
      await assert.rejects(ask, /has a MULTI open/);
    await send('DISCARD');
    await Promise.all([lock.check(), group.check()]);
  });
}
