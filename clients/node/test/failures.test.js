// The warning about an acquire that fails because of the server.
import assert from 'node:assert/strict';
import { execFile } from 'node:child_process';
import { describe, test } from 'node:test';
import { setTimeout as sleep } from 'node:timers/promises';
import { promisify } from 'node:util';
import { Lockfence, LockHeld, NoQuorum } from 'lockfence';
import Redlock, { ExecutionError } from 'lockfence/redlock';
import { DRIVERS, ioredis, serve, times, until, waitersAt, warningsOf } from './helpers.js';

/** Returns a function that lists the warnings about a server. */
function failuresOf(t) {
  const warnings = warningsOf(t);
  return ({ port }) => warnings.filter((text) => text.includes('could not be acquired') && text.includes(`:${port}/`));
}

function assertOne(warnings, pattern) {
  assert.equal(warnings.length, 1, warnings.join('\n'));
  assert.match(warnings[0], pattern);
}

async function refusalsAt(server) {
  return Number(/errorstat_OOM:count=(\d+)/.exec(await server.run('INFO errorstats'))?.[1] ?? 0);
}

const FULL = 'CONFIG SET maxmemory 1';
const NOT_FULL = 'CONFIG SET maxmemory 0';
const ONCE = { retryCount: 0 };

process.setMaxListeners(0); // Each test listens for warnings.

describe('side by side', { concurrency: true }, () => {
  for (const driver of DRIVERS) {
    test(`${driver.name}: one warning for each cause, whatever the client and the lock`, async (t) => {
      const [about, server, bare] = [failuresOf(t), await serve(t), await serve(t, { hasModule: false })];
      const [one, other] = await times(2, async () => new Lockfence(await driver.single(t, server), { wait: 0 }));
      await server.run(FULL);
      await assert.rejects(one.acquireAll(['job', 'next']), NoQuorum);
      assertOne(about(server), /^lock "job" .*: OOM /);
      await assert.rejects(other.acquire('another'), NoQuorum);
      await server.run('ACL SETUSER default -lock.acquire');
      await assert.rejects(other.acquire('job', { wait: 60_000 }), NoQuorum);
      assertOne(about(server).slice(1), /NOPERM/);

      const redlock = new Redlock([await driver.single(t, bare)]);
      await assert.rejects(redlock.using(['job'], 5000, assert.fail), ExecutionError);
      assertOne(about(bare), /job.*unknown command.*module/);
      assert.doesNotMatch(about(bare)[0], new RegExp(`:${process.pid}/|args`));
    });

    test(`${driver.name}: a signal that ends a wait on a failing server`, async (t) => {
      const [about, server] = [failuresOf(t), await serve(t)];
      const locks = new Lockfence(await driver.single(t, server));
      server.freeze();
      await assert.rejects(locks.acquire('job', { signal: AbortSignal.timeout(500) }), { name: 'TimeoutError' });
      server.thaw();
      assertOne(about(server), /no answer/);

      await (await locks.acquire('job')).release();
      await server.run(FULL);
      const controller = new AbortController();
      const waiting = locks.acquire('job', { signal: controller.signal });
      await until(async () => (await refusalsAt(server)) > 1);
      controller.abort();
      await assert.rejects(waiting, { name: 'AbortError' });
      assertOne(about(server).slice(1), /OOM/);
    });
  }

  test('a wait that keeps failing warns, and gets the lock later', async (t) => {
    const about = failuresOf(t);
    const [full, down, forbidding] = await times(3, () => serve(t));
    const clients = await Promise.all([full, down, forbidding].map((server) => ioredis.single(t, server)));
    await Promise.all([full.run(FULL), down.stop(), forbidding.run('ACL SETUSER default -eval')]);
    const began = performance.now();
    const waits = [
      new Lockfence(clients[0]).acquire('job', { wait: 120_000 }),
      new Lockfence(clients[1]).acquire('job'),
      new Redlock([clients[2]]).acquire(['job'], 120_000, { retryCount: -1 }),
    ];
    await until(() => about(full).length > 0);
    assert(performance.now() - began >= 5000);
    await until(() => about(down).length > 0 && about(forbidding).length > 0);
    await Promise.all([full.run(NOT_FULL), serve(t, { port: down.port }), forbidding.run('ACL SETUSER default +eval')]);
    for (const lock of await Promise.all(waits)) await lock.release();
    assertOne(about(full), /"job".*keeps trying.*OOM/);
    assertOne(about(down), /keeps trying.*(ECONNREFUSED|no answer)/);
    assertOne(about(forbidding), /keeps trying.*NOPERM/);
  });

  test('a held lock, a cancellation, a blip and a wrong ttl give no warning', async (t) => {
    const [about, server] = [failuresOf(t), await serve(t, { lines: ['lockfence.min-ttl-ms 100'] })];
    const locks = new Lockfence(await ioredis.single(t, server));
    const holder = await locks.acquire('job');
    for (const wait of [0, 300]) await assert.rejects(locks.acquire('job', { wait }), LockHeld);
    await assert.rejects(locks.acquire('job', { signal: AbortSignal.timeout(0) }));
    // This signal times out only once the server has answered, because a silent server does cause a warning.
    const controller = new AbortController();
    const queued = locks.acquire('job', { signal: controller.signal });
    await Promise.all([sleep(400), until(() => waitersAt(server, 'job'))]);
    controller.abort(new DOMException('too late', 'TimeoutError'));
    await assert.rejects(queued, { name: 'TimeoutError' });
    await assert.rejects(locks.acquire('job', { ttl: 50 }), /ttl-ms/);
    await holder.release();
    await server.run(FULL);
    const survivor = locks.acquire('job');
    await until(async () => (await refusalsAt(server)) > 0);
    await server.run(NOT_FULL);
    await (await survivor).release();
    assert.deepEqual(about(server), []);
  });

  test("the drop-in warns if it cannot take redlock's keys", async (t) => {
    const [about, server] = [failuresOf(t), await serve(t)];
    const redlock = new Redlock([await ioredis.single(t, server)], ONCE);
    await server.run('ACL SETUSER default -eval');
    await assert.rejects(redlock.acquire(['job'], 5000), ExecutionError);
    assertOne(about(server), /"job".*NOPERM/);
  });

  test('behind a local waiter, a failing server does not look like a held lock', async (t) => {
    const server = await serve(t);
    const locks = new Lockfence(await ioredis.single(t, server));
    const holder = await locks.acquire('job');
    const head = locks.acquire('job');
    await until(async () => (await waitersAt(server, 'job')) === 1);
    await server.run(FULL);
    await assert.rejects(locks.acquire('job', { wait: 50 }), NoQuorum);
    await server.run(NOT_FULL);
    server.freeze();
    await assert.rejects(locks.acquire('job', { wait: 50 }), NoQuorum);
    server.thaw();
    await holder.release();
    await (await head).release();
  });

  test('the warning survives an immediate exit, and a log that throws changes no result', async (t) => {
    const server = await serve(t, { hasModule: false });
    const run = (setup) => {
      const program = `${setup}
        const locks = new (require('lockfence').Lockfence)(new (require('ioredis'))(${server.port}));
        Promise.all(['a', 'b'].map((name) => locks.acquire(name))).catch(({ name }) => {
          console.log(name);
          process.exit();
        });`;
      return promisify(execFile)(process.execPath, ['-e', program], { cwd: import.meta.dirname, env: {} });
    };
    assert.match((await run('')).stderr, /LockfenceWarning: lock "a" could not be acquired/);
    assert.equal((await run('process.emitWarning = () => { throw new Error() };')).stdout, 'NoQuorum\n');
  });
});
