// Run by Jest with its default settings, in a project that has installed the library.
const { Redis } = require('ioredis');
const RedisMock = require('ioredis-mock');
const { Fenced, Lockfence, LockHeld } = require('lockfence');
const { default: Redlock } = require('lockfence/redlock');
const { FakeLockfence, FakeRedlock } = require('lockfence/testing');

const redis = new Redis(process.env.SERVER_URL);
afterAll(() => redis.quit());

test('the drop-in waits in turn, and fences', async () => {
  const redlock = new Redlock([redis], { retryCount: -1 });
  const first = await redlock.acquire(['a'], 60_000);
  await Promise.all([redlock.using(['a'], 60_000, (_, lock) => lock.write('a', 'data', 1)), first.release()]);
  await expect(first.write('a', 'data', 2)).rejects.toThrow(Fenced);
}, 60_000);

test('a lease ends on time under fake timers', async () => {
  jest.useFakeTimers({ doNotFake: ['nextTick'] });
  const locks = new Lockfence(redis);
  const lock = await locks.acquire('b', { renew: false });
  await expect(locks.acquire('b', { wait: 0 })).rejects.toThrow(LockHeld);
  await Promise.all([new Promise((lost) => lock.signal.addEventListener('abort', lost)), lock.extend(100)]);
  jest.useRealTimers();
}, 60_000);

test('the fake writes to ioredis-mock, which the real class refuses', async () => {
  const mock = new RedisMock({ keyPrefix: 'app:' });
  expect(() => new Lockfence(mock)).toThrow(/ioredis-mock.*FakeLockfence/);
  jest.useFakeTimers();
  const locks = new FakeLockfence(mock);
  const pay = (amount) =>
    locks.using('a', (lock) => lock.transaction((tx) => tx.write('paid', amount).write('by', 'me')));
  await Promise.all([pay(30), pay(60)]);
  await expect(locks.acquire('paid')).rejects.toThrow(/WRONGTYPE/);
  jest.useRealTimers();
  expect(await mock.mget('paid', 'by')).toEqual(['60', 'me']);
}, 60_000);

test('the fake for redlock rejects the write of a broken lock', async () => {
  const mock = new RedisMock();
  const redlock = new FakeRedlock([mock]);
  const lock = await redlock.acquire(['a'], 60_000);
  await lock.write('a', 'state', 'first');
  redlock.breakLock('a');
  await expect(lock.write('a', 'state', 'late')).rejects.toThrow(Fenced);
  expect(await mock.get('state')).toBe('first');
}, 60_000);
