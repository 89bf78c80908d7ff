// The commands of one tick leave in few system calls. node-redis does that by itself.
import assert from 'node:assert/strict';
import { execFile } from 'node:child_process';
import { describe, test } from 'node:test';
import { promisify } from 'node:util';
import { Lockfence } from 'lockfence';
import { ALL_DRIVERS, defer, serve, times, until } from './helpers.js';
import { startCluster } from './servers.js';

const COUNT = 40;
const BATCHES = Math.ceil(COUNT / 16);
const LONG = { ttl: 600_000 };

/** Returns a function that tells how often these sockets have written since its last call. */
function countWrites(t, sockets) {
  const methods = sockets.flatMap((socket) => ['_write', '_writev'].map((name) => t.mock.method(socket, name)));
  return () => {
    const count = methods.reduce((sum, { mock }) => sum + mock.callCount(), 0);
    for (const { mock } of methods) mock.resetCalls();
    return count;
  };
}

async function assertShared(t, redis, socketsOf) {
  const locks = new Lockfence(redis, LONG);
  const acquireAll = () => times(COUNT, (at) => locks.acquire(`{${at}}`));
  // A cluster's client connects to each server on demand.
  await Promise.all((await acquireAll()).map((lock) => lock.release()));
  const sockets = socketsOf();
  const writes = countWrites(t, sockets);
  const inOneTick = async (start) => {
    await new Promise((resolve) => setImmediate(resolve));
    writes();
    const started = start();
    await new Promise((resolve) => process.nextTick(resolve));
    await new Promise((resolve) => process.nextTick(resolve));
    // After a lone request, such as a background check, the first one leaves at once.
    const count = writes();
    assert(count >= Math.max(sockets.length, BATCHES) && count < 2 * sockets.length + BATCHES, `${count} writes`);
    return started;
  };
  await locks.using('lone', () => {});
  writes();
  const lone = locks.acquire('lone');
  assert.equal(writes(), 1);
  await (await lone).release();
  const held = await inOneTick(acquireAll);
  await inOneTick(() => Promise.all(held.map((lock) => lock.write(`${lock.name}:data`, 1))));
  await inOneTick(() => Promise.all(held.map((lock) => lock.release())));
}

/** Runs a program that has three locks, and resolves when the server has released them. */
async function assertProgramReleases(t, { before = '', after }) {
  const server = await serve(t);
  const program = `${before}
    const { Lockfence } = require('lockfence');
    const redis = new (require('ioredis').Redis)(${server.port}, '127.0.0.1');
    const locks = new Lockfence(redis, { ttl: ${LONG.ttl} });
    redis.once('ready', async () => {
      const held = await Promise.all(['a', 'b', 'c'].map((name) => locks.acquire(name)));
      const finish = () => {
        const released = held.map((lock) => lock.release());
        return Promise.all([...released, redis.set('last', 1)]);
      };
      ${after}
    });`;
  await promisify(execFile)(process.execPath, ['-e', program], { cwd: import.meta.dirname, timeout: 60_000 });
  await until(() => server.run('GET last'));
  for (const name of 'abc') assert.equal((await server.run(`LOCK.INFO ${name}`)).state, 'free');
}

const FAKE_TICKS =
  "require('@sinonjs/fake-timers').install({ toFake: ['nextTick', 'queueMicrotask', 'setImmediate'] });";
const PROGRAMS = {
  'just before process.exit()': { after: 'finish(); process.exit();' },
  'in an exit listener': { after: "process.on('exit', finish).exit();" },
  "in an exit listener that runs before the library's": { after: "process.prependListener('exit', finish).exit();" },
  // Node.js reads no replies under these timers, and the exit must not be what sends the commands.
  'under fake timers': {
    after: `${FAKE_TICKS} finish(); setTimeout(() => process.removeAllListeners('exit').exit());`,
  },
  'under fake timers from before the import': {
    // The driver needs real ones to connect.
    before: `const clock = ${FAKE_TICKS} require('lockfence'); clock.uninstall();`,
    after: 'await finish(); process.exit();',
  },
};

describe('shared writes', { concurrency: 3 }, () => {
  for (const { name, single, cluster } of ALL_DRIVERS.filter(({ name }) => name.startsWith('ioredis'))) {
    test(`${name}: a lone request leaves at once, and those of one tick together`, async (t) => {
      const redis = await single(t, await serve(t));
      await assertShared(t, redis, () => [redis.stream]);
    });

    test(`${name}: so do those for each server of a cluster`, async (t) => {
      const servers = await startCluster();
      defer(t, () => Promise.all(servers.map((server) => server.stop())));
      const redis = await cluster(t, servers);
      await assertShared(t, redis, () => redis.nodes('master').map(({ stream }) => stream));
    });

    test(`${name}: they leave if the client disconnects in that tick`, async (t) => {
      const server = await serve(t);
      const redis = await single(t, server);
      const lock = await new Lockfence(redis).acquire('a', LONG);
      const calls = Promise.allSettled(Array.from({ length: COUNT }, () => lock.call('INCR', 'count')));
      redis.disconnect();
      await calls;
      await until(async () => (await server.run('GET count')) === String(COUNT));
    });
  }

  for (const [when, program] of Object.entries(PROGRAMS))
    test(`they leave ${when}`, (t) => assertProgramReleases(t, program));
});
