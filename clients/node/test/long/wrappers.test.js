// Clients with a hook of the program's, and clients that live for one request.
import assert from 'node:assert/strict';
import { describe, test } from 'node:test';
import { Redis } from 'ioredis';
import { Fenced, Lockfence, LockHeld } from 'lockfence';
import { ALL_DRIVERS, DRIVERS, host, ioredis, serve, stat, timeoutOptions, until, waitersAt } from '../helpers.js';

const MINUTE = 60_000;
const ALL_TIMEOUTS = ({ port }) => ({
  ...timeoutOptions(MINUTE),
  socketTimeout: MINUTE,
  socket: { host, port, socketTimeout: MINUTE },
});

/** Puts `prefix()` before the key of each of the module's commands. */
function addPrefixHook(redis, prefix = () => 'app:') {
  const keyOf = (name, key) => (/^(LOCK|FENCE)\./.test(name) ? prefix() + key : key);
  const send = redis.sendCommand.bind(redis);
  redis.sendCommand = (command, ...rest) => {
    if (Array.isArray(command)) return send(command.with(1, keyOf(...command)), ...rest);
    command.args[0] = keyOf(command.name, command.args[0]);
    return send(command, ...rest);
  };
  return redis;
}

/** An ioredis client that is still connecting. */
function connecting(t, { port }, Class = Redis) {
  const redis = new Class({ host, port }).on('error', () => {});
  t.after(() => redis.disconnect());
  return redis;
}

describe('wrapped clients', { concurrency: 4 }, () => {
  for (const { name, single } of ALL_DRIVERS) {
    test(`${name}: locks and writes pass a hook, also with timeouts`, async (t) => {
      const server = await serve(t);
      const locks = new Lockfence(addPrefixHook(await single(t, server, ALL_TIMEOUTS(server))));
      const lock = await locks.acquire('a');
      assert.deepEqual(await server.run('KEYS *'), ['app:a']);
      assert.equal(await lock.write('state', 1), 'OK');
      await server.run('LOCK.BREAK app:a');
      await assert.rejects(lock.write('state', 2), Fenced);
    });
  }

  for (const { name, single } of DRIVERS) {
    test(`${name}: each grant to a waiter is confirmed through the hook`, async (t) => {
      const server = await serve(t);
      let tenant = '';
      const locks = new Lockfence(addPrefixHook(await single(t, server), () => tenant));
      await server.run('LOCK.ACQUIRE a other 600000');
      const first = locks.using('a', () => {});
      await until(() => waitersAt(server, 'a'));
      await server.run('LOCK.RELEASE a other');
      await first;

      tenant = 'app:';
      await server.run('LOCK.ACQUIRE app:a other 600000');
      await assert.rejects(locks.acquire('a', { wait: 500 }), { name: /LockHeld|NoQuorum/ });
    });
  }

  test('ioredis: a hook on `call` also applies while the client connects', async (t) => {
    const server = await serve(t);
    await server.run('LOCK.ACQUIRE app:a other 600000');
    const redis = connecting(t, server);
    const call = (name, key, ...args) => redis.call(name, `app:${key}`, ...args);
    const proxy = new Proxy(redis, { get: (_, member) => (member === 'call' ? call : redis[member]) });
    await assert.rejects(new Lockfence(proxy).acquire('a', { wait: 0 }), LockHeld);
  });

  test('ioredis: a subclass may delay `call`', async (t) => {
    class Throttled extends Redis {
      async call(...words) {
        await new Promise(setImmediate);
        return super.call(...words);
      }
    }
    const server = await serve(t);
    await new Lockfence(connecting(t, server, Throttled)).using('a', async (lock) => {
      assert.equal(await lock.call('INCRBY', 'n', 1), 1);
      assert.equal(await lock.call('INCRBY', 'n', 10), 11);
    });
  });

  for (const { name, single, sentinel } of ALL_DRIVERS.filter(({ name }) => name.startsWith('node-redis'))) {
    test(`${name}: a view for each request leaves nothing on the client`, async (t) => {
      const redis = await single(t, await serve(t));
      await new Lockfence(redis).using('a', async (lock) => {
        const { sendCommand } = redis;
        await lock.fence(redis.withAbortSignal(lock.signal));
        assert.equal(redis.sendCommand, sendCommand);
      });
    });

    test(`${name}: a tracer that was set before the library got the client stays`, async (t) => {
      const primary = await serve(t);
      const watcher = await serve(t, { lines: [`sentinel monitor main ${host} ${primary.port} 1`], isSentinel: true });
      const redis = await sentinel(t, [watcher]);
      const trace = [];
      redis.setTracer(trace);
      // The library steers the client while a sentinel does not answer.
      await new Lockfence(redis).using('a', async () => {
        await until(async () => /cmd=sentinel\|get-master/.test(await watcher.run('CLIENT LIST')));
        watcher.freeze();
        await until(async () => (await stat(primary, 'cmdstat_fence.check')) >= 2);
        watcher.thaw();
      });
      trace.length = 0;
      await redis.get('b');
      assert.notEqual(trace.length, 0);
    });

    test(`${name}: sentinels are no longer asked once the client is closed`, async (t) => {
      const primary = await serve(t);
      const watcher = await serve(t, { lines: [`sentinel monitor main ${host} ${primary.port} 1`], isSentinel: true });
      const redis = await sentinel(t, [watcher]);
      await new Lockfence(await ioredis.single(t, primary)).using('a', (lock) => lock.fence(redis));
      await redis.close();
      let expected = await stat(watcher, 'total_commands_processed');
      await until(async () => ++expected && (await stat(watcher, 'connected_clients')) === 1);
      // Some questions may have been under way. An idle watch would ask 40 more.
      assert((await stat(watcher, 'total_commands_processed')) < expected + 20);
    });
  }
});
