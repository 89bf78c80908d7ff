// A group asks for its free locks in batches.
import assert from 'node:assert/strict';
import { describe, test } from 'node:test';
import { Lockfence, NoQuorum } from 'lockfence';
import Redlock from 'lockfence/redlock';
import { DRIVERS, ioredis, serve, times, until, warningsOf } from './helpers.js';
import { startRelay } from './relay.js';

const namesOf = (length) => Array.from({ length }, (_, index) => `n${String(index).padStart(3, '0')}`);

async function relayed(t, single = ioredis.single) {
  const server = await serve(t);
  const relay = await startRelay(t, server);
  const redis = await single(t, relay);
  return { server, relay, redis, locks: new Lockfence(redis) };
}

async function heldOf(server, names) {
  const infos = await Promise.all(names.map((name) => server.run(`LOCK.INFO ${name}`)));
  return names.filter((_, index) => infos[index]?.holders > 0);
}

// One at a time: a busy event loop would hold replies for so long that requests time out.
describe('batches', () => {
  for (const { name, single } of DRIVERS) {
    test(`${name}: 100 free locks take at most 12 round trips, and 3 to release`, async (t) => {
      const { relay, redis, locks } = await relayed(t, single);
      const redlock = new Redlock([redis]);
      const resources = namesOf(100).map((name) => `resource:${name}`);
      for (const acquire of [() => locks.acquireAll(namesOf(100)), () => redlock.acquire(resources, 600_000)]) {
        const { result: group, trips } = await relay.measure(acquire);
        assert(trips <= 12, `${trips} round trips`);
        assert((await relay.measure(() => group.release())).trips <= 3);
      }
    });

    for (const fault of ['cancelled', 'cut off']) {
      test(`${name}: a group that is ${fault} in the middle of a batch leaves no lease`, async (t) => {
        const { server, relay, locks } = await relayed(t, single);
        const names = namesOf(20);
        const controller = new AbortController();
        relay.hold();
        const group = locks.acquireAll(names, { ttl: 600_000, holdAtLeast: 600_000, signal: controller.signal });
        await relay.tripsUntil(() => relay.count('LOCK.ACQUIRE') >= 7);
        assert.deepEqual(await heldOf(server, names), names.slice(0, 7));
        if (fault === 'cancelled') {
          controller.abort();
          relay.open();
          await assert.rejects(group, { name: 'AbortError' });
          await until(async () => (await heldOf(server, names)).length === 0);
        } else {
          relay.cut();
          // The group could not have these locks beside a lease that was left behind.
          await (await group).check();
        }
      });
    }
  }

  test('many groups share a limit on their batches', async (t) => {
    const { relay, locks } = await relayed(t);
    const groups = 20;
    let [sent, mostOpen, isDone] = [0, 0, false];
    relay.hold();
    const acquire = (_, group) =>
      locks.acquireAll(
        namesOf(63).map((name) => `${group}:${name}`),
        { ttl: 600_000 },
      );
    const all = Promise.all(Array.from({ length: groups }, acquire)).finally(() => (isDone = true));
    await relay.tripsUntil(
      () => isDone,
      () => {
        mostOpen = Math.max(mostOpen, relay.count('LOCK.ACQUIRE') - sent);
        sent = relay.count('LOCK.ACQUIRE');
      },
    );
    relay.open();
    // Their background checks would slow the later tests down.
    await Promise.all((await all).map((group) => group.release()));
    assert(mostOpen > 100 && mostOpen <= 256 + groups, `${mostOpen} requests at once`);
  });

  test('a group of two asks for one lock after the other', async (t) => {
    const { relay, locks } = await relayed(t);
    const { trips } = await relay.measure(() => locks.acquireAll(['b', 'a']));
    // A background check can fall in between, and it names a lock too.
    const commands = Array.from(relay.sent.matchAll(/(LOCK\.\w+)\s+\S+\s+(\S+)/g), ([, verb, key]) => `${verb} ${key}`);
    assert.deepEqual(commands, ['LOCK.ACQUIRE a', 'LOCK.ACQUIRE b', 'LOCK.EXTEND a']);
    assert.equal(trips, 3);
  });

  for (const renew of [true, false]) {
    test(`renew ${renew}: a group starts again if its last lock is broken before its batch is answered`, async (t) => {
      const { server, relay, locks } = await relayed(t);
      relay.hold();
      const group = locks.acquireAll(namesOf(3), { renew, ttl: 600_000 });
      await relay.tripsUntil(() => relay.count('LOCK.ACQUIRE') === 3);
      assert.equal(await server.run('LOCK.BREAK n002'), 1);
      relay.open();
      await (await group).check();
    });
  }

  test('a batch does not pass the waiters of its own process', async (t) => {
    const { locks } = await relayed(t);
    let turns = 0;
    const waiters = times(50, () => locks.using('n002', () => turns++));
    await locks.usingAll(namesOf(5), () => assert.equal(turns, 50));
    await waiters;
  });

  test('overlapping groups all finish, and exclude each other', async (t) => {
    const server = await serve(t);
    const clients = await times(3, async () => new Lockfence(await ioredis.single(t, server)));
    const inUse = new Set();
    await times(6, async (worker) => {
      for (let round = 0; round < 5; round++) {
        const names = namesOf(24).filter((_, index) => (index + round) % (worker + 2) !== 0);
        await clients[worker % 3].usingAll(names, { wait: 60_000 }, async (group) => {
          assert(!names.some((name) => inUse.has(name)));
          for (const name of names) inUse.add(name);
          await group.check();
          for (const name of names) inUse.delete(name);
        });
      }
    });
    assert.deepEqual(await heldOf(server, namesOf(24)), []);
  });
});

test('the first lock that fails in a batch decides the error and the warning', async (t) => {
  const { server, locks } = await relayed(t);
  const warnings = warningsOf(t);
  const names = namesOf(7);
  await server.run('LOCK.ACQUIRE n004 other 600000');
  await server.run('SET n005 data');
  await assert.rejects(locks.acquireAll(names, { wait: 0 }), { name: 'LockHeld', message: /n004/ });
  assert.deepEqual(warnings, []);

  await server.run('LOCK.RELEASE n004 other');
  for (const wait of [0, undefined]) {
    const isRight = (error) => error instanceof NoQuorum && /n005.*WRONGTYPE/.test(error.message);
    await assert.rejects(locks.acquireAll(names, { wait }), isRight);
    assert.match(warnings.join(), /^lock "n005" could not be acquired/);
    assert.deepEqual(await heldOf(server, names.toSpliced(5, 1)), []);
  }
});
