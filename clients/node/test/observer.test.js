// The observer hears of each wait and each hold.
import assert from 'node:assert/strict';
import { AsyncLocalStorage } from 'node:async_hooks';
import { once } from 'node:events';
import { after, before, test } from 'node:test';
import { inspect } from 'node:util';
import { Lockfence, LockHeld, LockLost, NoQuorum } from 'lockfence';
import Redlock, { ExecutionError } from 'lockfence/redlock';
import { FakeLockfence, FakeRedlock } from 'lockfence/testing';
import { DRIVERS, ioredis, serve, stall, until, waitersAt, warningsOf } from './helpers.js';
import { startRelay } from './relay.js';
import { startServer } from './servers.js';

let server;
before(async () => (server = await startServer()));
after(() => server.stop());

function recorder() {
  const events = [];
  /** Lists the events since the last call. */
  const take = () => events.splice(0).map(({ phase, names, outcome }) => `${phase} ${names} ${outcome}`);
  return { events, take, observer: (event) => events.push(event) };
}

async function observed(t, { at = server, single = ioredis.single } = {}) {
  await server.run('FLUSHALL');
  const { events, take, observer } = recorder();
  const redis = await single(t, at);
  const redlock = new Redlock([redis], { observer, retryDelay: 10, retryJitter: 0 });
  return { events, take, redis, redlock, locks: new Lockfence(redis, { observer }) };
}

const errorOf = (promise) => promise.then(assert.fail, (error) => error);

test('a lock and a group report one wait and one hold, even if the work throws', async (t) => {
  const { events, take, locks } = await observed(t);
  const lock = await locks.acquire('a');
  assert.deepEqual(Object.keys(events[0]), ['phase', 'names', 'duration', 'outcome']);
  assert(Object.isFrozen(events[0].names));
  await Promise.all([lock.release(), lock.release()]);
  await assert.rejects(lock.detach(), LockLost);
  assert.deepEqual(take(), ['wait a granted', 'hold a released']);

  await assert.rejects(locks.usingAll(['c', 'b', 'a', 'b'], assert.fail));
  assert.deepEqual(take(), ['wait a,b,c granted', 'hold a,b,c released']);
});

test('a group whose locks are released one by one reports its hold with the last', async (t) => {
  const { take, locks } = await observed(t);
  const group = await locks.acquireAll(['a', 'b']);
  await group.locks[0].release();
  assert.deepEqual(take(), ['wait a,b granted']);
  await group.locks[1].release();
  assert.deepEqual(take(), ['hold a,b released']);
  await group.release();
  assert.deepEqual(take(), []);
});

test('a busy lock is held, an aborted wait is cancelled, and a mistake is not reported', async (t) => {
  const { events, take, locks, redlock } = await observed(t);
  await server.run('LOCK.ACQUIRE b other 600000');
  await assert.rejects(locks.acquire('b', { wait: 0 }), LockHeld);
  await assert.rejects(locks.acquireAll(['a', 'b'], { wait: 30 }), LockHeld);
  assert(events[1].duration >= 29 && events.every((event) => !('error' in event)));
  assert.deepEqual(take(), ['wait b held', 'wait a,b held']);

  const controller = new AbortController();
  const waits = [
    locks.acquire('b', { signal: controller.signal }),
    locks.acquireAll(['a', 'b'], { signal: controller.signal }),
  ];
  await until(() => waitersAt(server, 'b'));
  controller.abort(new TypeError('any reason'));
  await Promise.allSettled(waits);
  assert(events.every(({ error }) => error === controller.signal.reason));
  assert.deepEqual(take().sort(), ['wait a,b cancelled', 'wait b cancelled']);

  await assert.rejects(locks.acquire('a', { ttl: -1 }), RangeError);
  await assert.rejects(locks.acquire('a', { signal: {} }), TypeError);
  await assert.rejects(locks.resume('nonsense'), TypeError);
  await assert.rejects(redlock.acquire(['a'], -1), ExecutionError);
  await assert.rejects(redlock.acquire(['a'], 'soon'), ExecutionError);
  assert.deepEqual(take(), []);
});

test('a lost lock is reported when it is given up, with the error that the caller gets', async (t) => {
  const { events, take, locks } = await observed(t);
  for (const giveUp of ['release', 'detach']) {
    const lock = await locks.acquire('a');
    await server.run('LOCK.BREAK a');
    assert.equal(await errorOf(lock[giveUp]()), events[1].error);
    await assert.rejects(lock.release(), LockLost);
    assert.deepEqual(take(), ['wait a granted', 'hold a lost']);
  }
  const group = await locks.acquireAll(['a', 'b'], { maxHold: 10 });
  await until(() => group.signal.aborted);
  assert.deepEqual(take(), ['wait a,b granted']);
  assert.equal(await errorOf(group.release()), events[0].error);
  assert.deepEqual(take(), ['hold a,b lost']);
});

test('a release that is not confirmed has failed, and a failed detach reports nothing', async (t) => {
  const { events, take, redis, locks, redlock } = await observed(t);
  const holds = [await locks.acquire('a'), await locks.acquireAll(['b', 'c']), await redlock.acquire(['d'], 60_000)];
  take();
  redis.disconnect();
  await once(redis, 'end');
  await assert.rejects(holds[0].detach(), NoQuorum);
  for (const hold of holds) await hold.release();
  for (const { error } of events) assert.match(String(error), /^NoQuorum: .* could not be released: .*closed/);
  assert.deepEqual(take(), ['hold a failed', 'hold b,c failed', 'hold d failed']);
});

test('no event shows the owner, although a server without the module repeats it', async (t) => {
  const plain = await serve(t, { hasModule: false });
  for (const { single } of DRIVERS) {
    const { events, take, locks, redlock } = await observed(t, { at: plain, single });
    assert.equal(await errorOf(locks.acquire('a')), events[0].error);
    assert.equal(await errorOf(redlock.acquire(['a'], 1000)), events[1].error);
    assert.match(events[0].error.message, /lacks the lockfence module/);
    assert.doesNotMatch(inspect(events, { depth: null }), /[0-9a-f]{32}/);
    assert.deepEqual(take(), ['wait a failed', 'wait a failed']);
  }
});

test('redlock: a hold lasts from the grant until the release is asked for', async (t) => {
  const relay = await startRelay(t, server);
  const { events, redlock } = await observed(t, { at: relay });
  const startedAt = performance.now();
  const lock = await redlock.acquire(['b'], 60_000);
  stall(10);
  relay.hold();
  const released = lock.release();
  const askedAt = performance.now();
  stall(20);
  relay.open();
  await released;
  const [wait, hold] = events;
  assert(hold.duration >= 10 && wait.duration + hold.duration <= askedAt - startedAt);
});

test("each event is reported in its caller's context", async (t) => {
  const requests = new AsyncLocalStorage();
  const seen = [];
  const observer = ({ phase }) => seen.push(`${phase} ${requests.getStore()}`);
  const locks = new Lockfence(await ioredis.single(t, server), { observer });
  const first = await requests.run('first', () => locks.acquire('context'));
  const second = requests.run('second', () => locks.using('context', () => {}));
  await Promise.all([second, requests.run('third', () => first.release())]);
  assert.deepEqual(seen.sort(), ['hold second', 'hold third', 'wait first', 'wait second']);
});

test('an observer that throws, rejects or never settles changes no result, and causes one warning', async (t) => {
  const warnings = warningsOf(t);
  const fail = () => assert.fail('a bug in the observer');
  for (const observer of [fail, async () => fail(), () => new Promise(() => {})]) {
    const locks = new FakeLockfence(undefined, { observer });
    for (const result of [1, 2]) assert.equal(await locks.using('a', () => result), result);
  }
  await new Promise(setImmediate);
  assert.equal(warnings.filter((text) => text.includes('a bug in the observer')).length, 2);
  assert.throws(() => new FakeLockfence(undefined, { observer: 'log' }), /observer is a function/);
  assert.throws(() => new FakeRedlock([], { observer: {} }), /observer is a function/);
});

test('redlock: retries are one wait, and an extension continues the hold', async (t) => {
  const { events, take, redlock } = await observed(t);
  await server.run('SET b redlock');
  await assert.rejects(redlock.acquire(['b', 'a'], 60_000, { retryCount: 3, retryDelay: 50 }), ExecutionError);
  assert.deepEqual(take(), ['wait b,a held']);

  await server.run('DEL b');
  const lock = await redlock.acquire(['b', 'a'], 60_000);
  stall(20);
  await (await lock.extend(60_000)).release();
  await assert.rejects(lock.release(), ExecutionError);
  assert(events[1].duration >= 20);
  assert.deepEqual(take(), ['wait b,a granted', 'hold b,a released']);

  const breakLock = () => server.run('LOCK.BREAK lockfence:{a}');
  assert.equal(await errorOf(redlock.using(['b', 'a'], 60_000, breakLock)), events[1].error);
  assert.deepEqual(take(), ['wait b,a granted', 'hold b,a lost']);
});

test('redlock: an idle lock is not checked, and is lost if it is released after its expiry', async (t) => {
  const relay = await startRelay(t, server);
  const { take, redlock } = await observed(t, { at: relay });
  const lock = await redlock.acquire(['a'], 1000);
  await until(async () => !(await server.run('LOCK.INFO lockfence:{a}'))?.holders);
  assert.equal(relay.count('FENCE.CHECK'), 0);
  assert.deepEqual(take(), ['wait a granted']);
  await assert.rejects(lock.release(), ExecutionError);
  assert.deepEqual(take(), ['hold a lost']);
});

test('the fakes report the same events', async () => {
  const { take, observer } = recorder();
  const [locks, redlock] = [new FakeLockfence(undefined, { observer }), new FakeRedlock([], { observer })];
  await assert.rejects(locks.using('a', () => locks.breakLock('a')));
  await redlock.using(['b'], 60_000, async () => {});
  assert.deepEqual(take(), ['wait a granted', 'hold a lost', 'wait b granted', 'hold b released']);
});
