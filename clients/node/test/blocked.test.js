// A lease ends on time, whatever the driver is doing.
import assert from 'node:assert/strict';
import { describe, test } from 'node:test';
import { Lockfence, LockLost } from 'lockfence';
import Redlock from 'lockfence/redlock';
import { defer, ioredis, nodeRedis, serve, until } from './helpers.js';
import { startSentinel } from './servers.js';

const TTL = 2000;
const never = () => new Promise(() => {});

/** Each opens a client, and returns it with a function that makes it block. */
const BLOCKERS = {
  async 'commands never settle'(t) {
    const redis = await ioredis.single(t, await serve(t));
    const { sendCommand } = redis;
    let isBlocked = false;
    redis.sendCommand = (...args) => (isBlocked ? never() : sendCommand.apply(redis, args));
    return [redis, () => (isBlocked = true)];
  },
  async 'credentials never arrive'(t) {
    const server = await serve(t, { lines: ['user app on >secret ~* +@all'] });
    let isBlocked = false;
    const credentials = async () => (isBlocked ? never() : { username: 'app', password: 'secret' });
    const credentialsProvider = { type: 'async-credentials-provider', credentials };
    const block = () => {
      isBlocked = true;
      return server.run('CLIENT KILL USER app');
    };
    return [await nodeRedis.single(t, server, { credentialsProvider }), block];
  },
  async 'connect() never settles'(t) {
    const [primary, sentinel] = await startSentinel();
    defer(t, () => Promise.all([primary.stop(), sentinel.stop()]));
    const redis = await ioredis.sentinel(t, [sentinel]);
    const block = async () => {
      redis.disconnect();
      await until(() => redis.status === 'end');
      primary.freeze();
      redis.connect().catch(() => {});
    };
    return [redis, block];
  },
};

describe('side by side', { concurrency: true }, () => {
  for (const [name, open] of Object.entries(BLOCKERS)) {
    test(`an expiry is reported within a second if ${name}`, async (t) => {
      const [redis, block] = await open(t);
      const locks = new Lockfence(redis, { ttl: TTL });
      const [watched, polled] = [await locks.acquire('watched'), await locks.acquire('polled')];
      // Reading a lock's state also checks the clock, so only a listener shows that the timer works.
      const { signal } = watched;
      await block();
      const limit = performance.now() + TTL + 1000;
      await until(() => polled.remaining === 0 && signal.aborted);
      assert(performance.now() < limit);
      await assert.rejects(watched.release(), LockLost);
    });
  }

  test('a release that fails ends the renewals', async (t) => {
    const server = await serve(t);
    const redis = await ioredis.single(t, server);
    const locks = new Lockfence(redis, { ttl: TTL });
    const [lock, group] = [await locks.acquire('a'), await locks.acquireAll(['b', 'c'])];
    await new Redlock([redis]).using(['d'], TTL, () => server.run('ACL SETUSER default -lock.release -eval'));
    // The usual guards are local, so the server's state cannot make them skip the release.
    if (lock.remaining > 0) await lock.release();
    if (!group.signal.aborted) await group.release();
    assert.equal((await server.run('LOCK.INFO a')).state, 'held');
    for (const name of ['a', 'b', 'c', 'lockfence:{d}'])
      await until(async () => (await server.run(`LOCK.INFO ${name}`))?.state !== 'held');
  });
});
