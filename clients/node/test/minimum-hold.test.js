// A lease that stays only for holdAtLeast is marked as finished, so that nobody takes its holder for a hung one.
import assert from 'node:assert/strict';
import { test } from 'node:test';
import { Lockfence } from 'lockfence';
import { startFaultyProxy } from './faulty-proxy.js';
import { DRIVERS, ioredis, serve, startProxy, times, until } from './helpers.js';

const HOUR = 3_600_000;
const JOB = { holdAtLeast: HOUR, holder: 'job' };

/** Undefined unless the lease stays for about an hour. */
async function holderOf(server, name) {
  const info = await server.run(`LOCK.INFO ${name}`);
  return info?.['ttl-ms'] > HOUR / 2 ? info.owner.replace(/\/[0-9a-f]{32}$/, '') : undefined;
}

for (const { name, single } of DRIVERS) {
  test(`${name}: the release marks the lease with its only request`, async (t) => {
    const server = await serve(t);
    const proxy = await startFaultyProxy(t, server);
    const lock = await new Lockfence(await single(t, proxy)).acquire('a', { ...JOB, ttl: HOUR });
    assert.equal(await holderOf(server, 'a'), 'job');
    await lock.release();
    assert.equal(await holderOf(server, 'a'), 'finished:job');
    assert.equal(proxy.commands.filter((line) => /^LOCK\.(EXTEND|RELEASE)/.test(line)).length, 1);
  });

  test(`${name}: a release whose reply is lost is repeated`, async (t) => {
    const server = await serve(t);
    const proxy = await startProxy(t, server);
    const lock = await new Lockfence(await single(t, proxy)).acquire('a', JOB);
    proxy.cutAfter = /finished:/;
    await lock.release();
    assert.deepEqual([proxy.cutAfter, await holderOf(server, 'a')], [undefined, 'finished:job']);
  });
}

for (const size of [1, 3]) {
  test(`groups and resumed locks are marked on ${size} server(s)`, async (t) => {
    const servers = await times(size, () => serve(t));
    const locks = new Lockfence(await times(size, (at) => ioredis.single(t, servers[at])));
    await locks.usingAll([...'abcd'], JOB, () => {});
    const detached = await (await locks.acquire('e', JOB)).detach();
    await (await locks.resume(detached)).release();
    for (const name of 'abcde') {
      const holders = () => times(size, (at) => holderOf(servers[at], name));
      await until(async () => (await holders()).filter((holder) => holder?.startsWith('finished:')).length > size / 2);
    }
  });
}

test('a lock that reaches maxHold is marked', async (t) => {
  const server = await serve(t);
  await new Lockfence(await ioredis.single(t, server)).acquire('a', { ...JOB, maxHold: 50 });
  await until(async () => (await holderOf(server, 'a')) === 'finished:job');
});

test('the longest name makes room for the mark', async (t) => {
  const server = await serve(t);
  await new Lockfence(await ioredis.single(t, server)).using('a', { ...JOB, holder: `x${'é'.repeat(239)}` }, () => {});
  assert.equal(await holderOf(server, 'a'), `finished:x${'é'.repeat(234)}`);
});
