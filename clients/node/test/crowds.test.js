// Many waiters of one process, for one lock.
import assert from 'node:assert/strict';
import { getEventListeners } from 'node:events';
import { test } from 'node:test';
import { Lockfence, LockHeld } from 'lockfence';
import { ioredis, serve, startReplicated, stat, times, until, waitersAt } from './helpers.js';

const CROWD = 3000;
const MOST = 100_000;

for (const [kind, options] of Object.entries({ writers: {}, readers: { shared: true }, slots: { limit: 5 } })) {
  test(`${kind} that time out together learn that the lock is held, from few requests`, async (t) => {
    const server = await serve(t);
    await server.run('LOCK.ACQUIRE a other 600000');
    const locks = new Lockfence(await ioredis.single(t, server), { ...options, wait: 200 });
    await times(CROWD, () => assert.rejects(locks.acquire('a'), LockHeld));
    const requests = await stat(server, 'cmdstat_lock.acquire');
    assert(requests < CROWD / 2, `${requests} requests`);
  });
}

test('they share the question whether locking is paused', async (t) => {
  const { primary } = await startReplicated(t);
  await primary.run('LOCK.ACQUIRE a other 600000');
  const locks = new Lockfence(await ioredis.single(t, primary), { wait: 200 });
  await locks.using('free', { wait: 60_000 }, () => {});
  await times(CROWD, () => assert.rejects(locks.acquire('a'), LockHeld));
  const questions = await stat(primary, 'cmdstat_lock.extend');
  assert(questions > 0 && questions < CROWD / 2, `${questions} questions`);
});

test('in an outage, none of them takes the lock for held', async (t) => {
  const server = await serve(t);
  const locks = new Lockfence(await ioredis.single(t, server), { wait: 200 });
  await server.run('ACL SETUSER default -lock.acquire');
  await times(CROWD, () => assert.rejects(locks.acquire('a'), { name: 'NoQuorum', message: /NOPERM/ }));
});

test('waiters share one listener on their signal, and one past the limit is refused at once', async (t) => {
  const server = await serve(t);
  await server.run('LOCK.ACQUIRE a other 600000');
  const locks = new Lockfence(await ioredis.single(t, server));
  const controller = new AbortController();
  const { signal } = controller;
  const wait = () => locks.acquire('a', { signal }).catch((error) => error);
  const waits = [wait(), wait()];
  assert.equal(getEventListeners(signal, 'abort').length, 1);
  await until(() => waitersAt(server, 'a'));
  while (waits.length <= MOST) waits.push(wait());
  await assert.rejects(locks.acquire('a'), { name: 'NoQuorum', message: /already has 100000 waiters/ });
  controller.abort();
  assert((await Promise.all(waits)).every((error) => error === signal.reason));
  assert.deepEqual(getEventListeners(signal, 'abort'), []);

  await server.run('LOCK.RELEASE a other');
  await times(2, () => locks.using('a', () => {}));
});
