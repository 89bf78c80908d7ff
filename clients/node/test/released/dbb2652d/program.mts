// Uses every name and option that the user docs of 2.0.0 show. Arguments: the ports of three servers.
import assert from 'node:assert/strict';
import { once } from 'node:events';
import { createRequire } from 'node:module';
import { hostname } from 'node:os';
import { Redis as Ioredis } from 'ioredis';
import { Fenced, type LockEvent, Lockfence, LockHeld, LockLost, NoQuorum, PartlyApplied } from 'lockfence';
import Redlock, { ExecutionError, ResourceLockedError } from 'lockfence/redlock';
import { createTable, type SqlClient } from 'lockfence/sql';
import { FakeLockfence, FakeRedlock } from 'lockfence/testing';
import { createClient } from 'redis';

const LONG = 600_000;
const ports = process.argv.slice(2).map(Number);
const redis = await createClient({ url: `redis://127.0.0.1:${ports[0]}` }).on('error', console.error).connect();
const voters = ports.map((port) => new Ioredis(port, '127.0.0.1'));
const [ioredis, other] = voters as [Ioredis, Ioredis];
const lossOf = async ({ signal }: { signal: AbortSignal }) => signal.aborted || (await once(signal, 'abort'));
assert.equal(createRequire(import.meta.url)('lockfence').Lockfence, Lockfence);

for (const client of [redis, ioredis]) {
  await Promise.all([redis.flushAll(), other.flushall()]);
  const locks = new Lockfence(client, { ttl: LONG });

  // The lock object, and its errors.
  const first = await locks.acquire('a', { wait: 10_000, minReplicas: 0 });
  assert.equal(await first.write('n', 1, 'EX', 600), 'OK');
  assert.equal(await first.call('INCR', 'n'), 2);
  await first.check();
  assert((await first.extend()) && (await first.extend(2 * LONG)) && first.remaining > LONG);
  assert.equal((await locks.info('a'))?.holder, `${hostname()}:${process.pid}`);
  for (const wait of [0, 20]) await assert.rejects(locks.acquire('a', { wait }), LockHeld);
  await assert.rejects(locks.acquire('a', { signal: AbortSignal.timeout(20) }), { name: 'TimeoutError' });
  const next = locks.using('a', (lock) => lock.token);
  await first.release();
  assert((await next) > first.token);
  await assert.rejects(first.write('n', 0), Fenced);
  await assert.rejects(locks.acquire('n'), NoQuorum);
  {
    await using scoped = await locks.acquire('a', { holder: 'web' });
    assert.equal((await locks.info('a'))?.token, scoped.token);
    assert.equal((await locks.info('a'))?.holder, 'web');
  }
  assert.equal(await locks.info('a'), null);
  await new Lockfence(client, { name: 'alice' }).using('a', async () => assert.equal((await locks.info('a'))?.holder, 'alice'));

  // The options for sharing a lock, and for ending it.
  for (const options of [{ shared: true }, { limit: 2 }]) {
    const both = [await locks.acquire('b', options), await locks.acquire('b', options)];
    await assert.rejects(locks.acquire('b', { wait: 0, limit: options.limit }), LockHeld);
    for (const lock of both) await lock.release();
  }
  await locks.using('cron', { holdAtLeast: LONG }, () => {});
  await assert.rejects(locks.acquire('cron', { wait: 0 }), LockHeld);
  await assert.rejects(locks.using('hangs', { maxHold: 50 }, lossOf), LockLost);
  const expiring = await locks.acquire('expires', { renew: false });
  await Promise.all([expiring.extend(200), lossOf(expiring)]);
  assert.throws(() => expiring.signal.throwIfAborted(), LockLost);

  // @ts-expect-error: an unknown option
  await assert.rejects(async () => locks.acquire('typo', { timeout: LONG }), TypeError);

  const job = await locks.acquire('job');
  const detached: string = await job.detach();
  await assert.rejects(job.write('n', 0), Fenced);
  const resumed = await locks.resume(detached);
  await assert.rejects(locks.resume(detached), LockLost);
  await resumed.release();
  await assert.rejects(locks.resume(detached), LockLost);

  // Groups and transactions.
  const sums = await locks.usingAll(['x', 'y'], (both) => both.transaction((tx) => tx.call('DECRBY', 'p', 30).call('INCRBY', 'q', 30)));
  assert.deepEqual(sums, [-30, 30]);
  const group = await locks.acquireAll(['x', 'y'], { wait: 0 });
  const half: unknown = await group.transaction((tx) => tx.write('text', 'words').call('INCR', 'text')).catch((error) => error);
  assert(half instanceof PartlyApplied && half.failedCommand === 2);
  await group.release();

  // Fences in another Redis, and in SQL through an adapter.
  const stale = await locks.using('order', (lock) => lock.fence(other, { expiry: LONG }));
  assert.equal(await stale.write('state', 'paid'), 'OK');
  assert((await other.pttl('fence:order')) > 0);
  await locks.using('order', async (lock) => {
    assert.equal(await (await lock.fence(other)).call('GET', 'state'), 'paid');
    await assert.rejects(stale.write('state', 'late'), Fenced);
    await lock.fence(other, { name: 'named' });
    assert.equal(await other.pttl('named'), -1);

    const statements: string[] = [];
    const adapterWith = (rows: unknown[]): SqlClient => ({
      async query(text, values = []) {
        statements.push(`${text} ${values}`);
        return { rows };
      },
    });
    await createTable(adapterWith([]));
    await lock.fenceSql(adapterWith([{ token: lock.token }]));
    assert.match(statements.join(), new RegExp(`CREATE TABLE.*INSERT INTO lockfence_fences.* order,${lock.token}$`, 's'));
    await assert.rejects(lock.fenceSql(adapterWith([])), Fenced);
  });
}

const prefixed = ioredis.duplicate({ keyPrefix: 'app:' });
await new Lockfence(prefixed).using('order', async (lock) => {
  await (await lock.fence(prefixed)).write('state', 'paid');
  assert.deepEqual([await redis.get('app:state'), await redis.exists(['app:order', 'fence:app:order'])], ['paid', 2]);
});

const events: string[] = [];
function observer({ phase, names, duration, outcome }: LockEvent): void {
  events.push(`${phase} ${names} ${outcome} ${duration >= 0}`);
}
await new Lockfence(voters, { observer }).using('quorum', async (lock) => {
  assert.equal(await (await lock.fence(redis)).write('invoice', 'charged'), 'OK');
});
assert.deepEqual(events.splice(0), ['wait quorum granted true', 'hold quorum released true']);

// The drop-in for redlock.
const redlock = new Redlock([ioredis], { observer, retryCount: 0, driftFactor: 0.01, automaticExtensionThreshold: 500 });
await redlock.using(['invoice:42'], LONG, async (signal, lock) => {
  assert.equal(await lock.write('invoice:42', '{invoice:42}:state', 'paid'), 'OK');
  assert.deepEqual([signal.aborted, await redis.exists(['invoice:42', 'lockfence:{invoice:42}'])], [false, 2]);
});
assert.deepEqual(events, ['wait invoice:42 granted true', 'hold invoice:42 released true']);
const migrated = new Redlock([redis], { redlockKeys: false });
const extended = await (await migrated.acquire(['r'], LONG)).extend(2 * LONG);
assert((extended.held.get('r')?.remaining ?? 0) > LONG && !(await redis.exists('r')));
const reported = once(redlock, 'error');
const refusal: unknown = await redlock.acquire(['r'], LONG).catch((error) => error);
assert(refusal instanceof ExecutionError && refusal.cause instanceof ResourceLockedError);
assert.deepEqual(await reported, [refusal.cause]);
await extended.release();

// The fakes.
const fake = new FakeLockfence(other);
const work = fake.using('faked', async (lock) => {
  await lock.write('faked:state', 'first');
  fake.breakLock('faked');
  assert(lock.signal.aborted);
  await lock.write('faked:state', 'late');
});
await assert.rejects(work, { name: 'Fenced' });
assert.equal(await other.get('faked:state'), 'first');
const fakeQuorum = new FakeLockfence(voters);
await fakeQuorum.using('faked', () => assert.rejects(fakeQuorum.acquire('faked', { wait: 0 }), LockHeld));
const fakeRedlock = new FakeRedlock([other], { retryCount: 0 });
await fakeRedlock.using(['faked'], LONG, () => assert.rejects(fakeRedlock.acquire(['faked'], LONG), ExecutionError));

await redis.close();
for (const client of [...voters, prefixed]) client.disconnect();
console.log('done');
