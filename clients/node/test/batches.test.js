// A group asks for its free locks in batches.
import assert from 'node:assert/strict';
import { describe, test } from 'node:test';
import { Lockfence, NoQuorum } from 'lockfence';
import Redlock from 'lockfence/redlock';
import { DRIVERS, ioredis, serve, warningsOf } from './helpers.js';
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
