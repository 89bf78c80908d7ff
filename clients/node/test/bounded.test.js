// A client that can take only so many commands gets no burst: the application's own commands would fail.
import assert from 'node:assert/strict';
import { after, before, test } from 'node:test';
import { Lockfence } from 'lockfence';
import { nodeRedis, times, until, waitersAt } from './helpers.js';
import { startRelay } from './relay.js';
import { startServer } from './servers.js';

const COUNT = 7;
/** More than may ask at once. */
const CROWD = 600;
const CLIENTS = {
  'a bounded command queue': (t, relay) => nodeRedis.single(t, relay, { commandsQueueMaxLength: 100 }),
  'a pool': (t, relay) => nodeRedis.pool(t, relay, { minimum: 1, maximum: 2 }),
};

let server;
before(async () => (server = await startServer()));
after(() => server.stop());

for (const [client, connect] of Object.entries(CLIENTS)) {
  async function relayed(t) {
    await server.run('FLUSHALL');
    const relay = await startRelay(t, server);
    return { relay, locks: new Lockfence(await connect(t, relay), { ttl: 600_000 }) };
  }

  for (const [waiters, options] of Object.entries({ readers: { shared: true }, 'semaphore waiters': { limit: 50 } })) {
    test(`with ${client}, ${waiters} ask one at a time`, async (t) => {
      const { relay, locks } = await relayed(t);
      await server.run('LOCK.ACQUIRE a writer 600000');
      const all = times(COUNT, () => locks.acquire('a', options));
      await until(() => waitersAt(server, 'a'));
      const { result, trips } = await relay.measure(() => server.run('LOCK.RELEASE a writer').then(() => all));
      if (options.shared) assert(trips >= COUNT, `${trips} round trips`);
      else assert.equal(relay.count('LOCK.ACQUIRE'), relay.count('KEEP'), 'each must ask from the queue of the server');
      await Promise.all(result.map((lock) => lock.release()));
    });
  }

  test(`with ${client}, a group asks for one lock at a time`, async (t) => {
    const { relay, locks } = await relayed(t);
    const names = Array.from({ length: COUNT }, (_, index) => `n${index}`);
    const { result: group, trips } = await relay.measure(() => locks.acquireAll(names));
    assert(trips > COUNT, `${trips} round trips`);
    await group.release();
  });
}

test('until one is refused, a crowd of waiters asks side by side even with such a client', async (t) => {
  const relay = await startRelay(t, server);
  const redis = await nodeRedis.single(t, relay, { commandsQueueMaxLength: 100 * CROWD });
  const locks = new Lockfence(redis, { limit: CROWD, ttl: 600_000 });
  await times(CROWD, () => locks.using('free', () => {}));
  assert.equal(relay.count('KEEP'), 0, 'none may ask from the queue of the server');
});

for (const [crowd, nameOf, options] of [
  ['readers', () => 'crowded', { shared: true }],
  ['waiters for different locks', (at) => `crowded ${at}`, {}],
]) {
  test(`a crowd of ${crowd} leaves room in a small command queue`, async (t) => {
    const redis = await nodeRedis.single(t, server, { commandsQueueMaxLength: 100 });
    const locks = new Lockfence(redis, { ...options, ttl: 600_000 });
    await Promise.all([times(CROWD, (at) => locks.using(nameOf(at), () => redis.ping())), redis.ping()]);
  });
}
