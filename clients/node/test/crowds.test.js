// Many waiters of one process.
import assert from 'node:assert/strict';
import { getEventListeners } from 'node:events';
import { test } from 'node:test';
import { Lockfence, LockHeld } from 'lockfence';
import { failure, NO_ANSWER, Owner } from '../dist/protocol/message.js';
import { DRIVERS, ioredis, nodeRedis, serve, stat, times, until, waitersAt } from './helpers.js';
import { startRelay } from './relay.js';

const CROWD = 3000;
const MOST = 100_000;
/** How many waiters may have open requests. */
const OPEN_MAX = 1024;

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
  while (waits.length < MOST) waits.push(wait());
  for (const name of ['a', 'free'])
    await assert.rejects(locks.acquire(name), { name: 'NoQuorum', message: /already has 100000 waiters/ });
  controller.abort();
  assert((await Promise.all(waits)).every((error) => error === signal.reason));
  assert.deepEqual(getEventListeners(signal, 'abort'), []);

  await server.run('LOCK.RELEASE a other');
  await times(2, () => locks.using('a', () => {}));
});

for (const { name, single } of DRIVERS) {
  test(`${name}: a renewal and a release overtake a crowd that waits for different locks`, async (t) => {
    const relay = await startRelay(t, await serve(t));
    const locks = new Lockfence(await single(t, relay), { ttl: 600_000 });
    const [renewed, released] = [await locks.acquire('renewed'), await locks.acquire('released')];
    relay.sent = '';
    await Promise.all([times(CROWD, (at) => locks.using(`n${at}`, () => {})), renewed.extend(), released.release()]);
    for (const command of ['LOCK.EXTEND', 'LOCK.RELEASE\r\n$8\r\nreleased']) {
      const ahead = relay.sent.slice(0, relay.sent.indexOf(command)).split('LOCK.ACQUIRE').length - 1;
      assert(ahead <= OPEN_MAX, `${ahead} requests were ahead`);
    }
  });
}

test('a waiter that is cancelled before its turn sends nothing', async (t) => {
  const relay = await startRelay(t, await serve(t));
  const locks = new Lockfence(await ioredis.single(t, relay), { ttl: 600_000 });
  const controller = new AbortController();
  const crowd = times(OPEN_MAX, (at) => locks.using(`n${at}`, () => {}));
  const cancelled = [false, true].map((shared) =>
    assert.rejects(locks.acquire(`cancelled ${shared}`, { shared, signal: controller.signal }), { name: 'AbortError' }),
  );
  controller.abort();
  await Promise.all([crowd, ...cancelled, locks.using('last', () => {})]);
  assert.equal(relay.count('cancelled'), 0);
});

test('waiters for held locks leave room for others, and learn that their locks are held', async (t) => {
  const server = await serve(t);
  await times(100, (at) => server.run(`LOCK.ACQUIRE n${at} other 600000`));
  const locks = new Lockfence(await nodeRedis.single(t, server, { commandsQueueMaxLength: 100 }), { ttl: 600_000 });
  const patient = times(100, (at) => locks.using(`n${at}`, () => {}));
  await times(100, (at) => until(() => waitersAt(server, `n${at}`)));
  await locks.using('free', () => {});
  await times(100, (at) => assert.rejects(locks.acquire(`n${at}`, { wait: 200 }), LockHeld));
  await times(100, (at) => server.run(`LOCK.RELEASE n${at} other`));
  await patient;
});

test('a renewal overtakes a crowd that one signal cancels, and all their places are given up', async (t) => {
  const crowd = 300;
  const server = await serve(t);
  const relay = await startRelay(t, server);
  await times(crowd, (at) => server.run(`LOCK.ACQUIRE n${at} other 600000`));
  // This queue lets 100 waiters ask at a time.
  const locks = new Lockfence(await nodeRedis.single(t, relay, { commandsQueueMaxLength: 400 }), { ttl: 600_000 });
  const renewed = await locks.acquire('renewed');
  const controller = new AbortController();
  const { signal } = controller;
  const cancelled = times(crowd, (at) => assert.rejects(locks.acquire(`n${at}`, { signal }), { name: 'AbortError' }));
  // Once all have asked for a place, another lock's round trip shows that they have their answers.
  await until(() => new Set(relay.sent.match(/(?<=\n)n\d+(?=(\r\n.*){5}\r\n(KEEP|WAIT))/g)).size === crowd);
  await locks.using('last', () => {});
  relay.sent = '';
  controller.abort();
  await Promise.all([cancelled, renewed.extend()]);
  const released = () => new Set(relay.sent.match(/(?<=LOCK\.RELEASE\r\n.*\r\n)n\d+/g)).size;
  await until(() => released() === crowd && relay.count('LOCK.EXTEND') > 0);
  const ahead = relay.sent.slice(0, relay.sent.indexOf('LOCK.EXTEND')).split('LOCK.RELEASE').length - 1;
  assert(ahead < crowd, `${ahead} releases were ahead`);
});

test('a waiter that found the queue full has no lease, so its release can wait for a turn', () => {
  const mayWaitAfter = (reply) => {
    const owner = new Owner('me', 1);
    const request = { id: 1, server: 0, owner, command: { kind: 'poll', ttl: 1000, keeps: true }, sentAt: 0 };
    owner.onSent(request);
    owner.onReply(request, reply);
    return owner.hasOnlyPlaces;
  };
  assert.equal(mayWaitAfter(failure('queueFull', 'QUEUEFULL')), true);
  assert.equal(mayWaitAfter(NO_ANSWER), false);
});

test('waiters do not take turns at a server that hangs', async (t) => {
  const server = await serve(t);
  const locks = new Lockfence(await nodeRedis.single(t, server, { commandsQueueMaxLength: 8 }), { wait: 0 });
  server.freeze();
  const errors = [];
  for (let at = 0; at < 400; at++) locks.acquire(`n${at}`).catch(({ name }) => errors.push(name));
  // This queue lets two waiters ask at a time, and each pair would take two seconds.
  await until(() => errors.length === 400);
  assert.deepEqual(new Set(errors), new Set(['NoQuorum']));
});
