// Programs that change what is around the library: its timers, and how it is loaded.
import assert from 'node:assert/strict';
import { spawnSync } from 'node:child_process';
import { test } from 'node:test';
import { serve } from './helpers.js';

async function run(t, body) {
  const program = `
    const redis = new (require('ioredis'))('${(await serve(t)).url}');
    redis.ping().then(async () => { ${body} }).then(console.log).finally(() => redis.disconnect());`;
  const options = { cwd: import.meta.dirname, encoding: 'utf8', timeout: 60_000 };
  const { stdout, stderr } = spawnSync(process.execPath, ['--input-type=commonjs', '--eval', program], options);
  assert.equal(stdout, 'done\n', stderr);
}

test('a holder is told of its loss under fake timers that replace node:timers, and after them', (t) =>
  run(
    t,
    `const { mock } = require('node:test');
    const locks = new (require('lockfence').Lockfence)(redis);
    for (const change of ['enable', 'reset']) {
      mock.timers[change]();
      const { signal } = await locks.acquire('a');
      await Promise.all([require('node:events').once(signal, 'abort'), redis.call('LOCK.BREAK', 'a')]);
    }
    return 'done';`,
  ));

const SINON = "require('@sinonjs/fake-timers')";
for (const [name, install] of Object.entries({
  "Sinon's fake timers": `require('lockfence') && ${SINON}.install({ toNotFake: ['nextTick'] })`,
  "Sinon's fake clock from before the import": `${SINON}.install({ toFake: ['Date', 'hrtime', 'performance'] })`,
})) {
  test(`leases and waits follow the real clock under ${name}`, (t) =>
    run(
      t,
      `const assert = require('node:assert');
      const clock = ${install};
      for (const Kind of [require('lockfence').Lockfence, require('lockfence/testing').FakeLockfence]) {
        const locks = new Kind(redis);
        const lock = await locks.acquire(Kind.name, { ttl: 600_000 });
        clock.tick(3_600_000);
        assert(lock.remaining > 0);
        await assert.rejects(locks.acquire(Kind.name, { wait: 20 }), /LockHeld|NoQuorum/);
        await lock.release();
      }
      clock.uninstall();
      return 'done';`,
    ));
}

test("leases and waits follow Sinon's clock if its timers are from before the import", (t) =>
  run(
    t,
    `const assert = require('node:assert');
    const clock = ${SINON}.install({ toNotFake: ['nextTick'] });
    const locks = new (require('lockfence/testing').FakeLockfence)();
    const lock = await locks.acquire('a', { ttl: 1000 });
    let error;
    locks.acquire('a', { wait: 5000 }).catch((thrown) => (error = thrown));
    await clock.tickAsync(6000);
    assert.equal(error?.name, 'LockHeld');
    assert(lock.remaining > 0);
    clock.uninstall();
    return 'done';`,
  ));

test("a failed acquire rejects under Sinon's default fakes from before the import", (t) =>
  run(
    t,
    `const closed = redis.duplicate({ lazyConnect: true });
    closed.disconnect();
    const clock = ${SINON}.install();
    const locks = new (require('lockfence').Lockfence)(closed);
    const error = await locks.acquire('a', { wait: 0 }).catch((thrown) => thrown);
    clock.uninstall();
    require('node:assert').equal(error.name, 'NoQuorum');
    return 'done';`,
  ));

test('works where built-in modules cannot be required, as in a bundle that is an ES module', (t) =>
  run(
    t,
    `const { prototype, isBuiltin } = require('node:module');
    const original = prototype.require;
    prototype.require = function (name) {
      if (isBuiltin(name)) throw new Error('cannot require ' + name);
      return original.call(this, name);
    };
    require('lockfence');
    return new (require('lockfence/redlock').default)([redis]).using(['a'], 60_000, () => 'done');`,
  ));
