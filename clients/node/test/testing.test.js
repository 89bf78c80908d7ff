// The fakes, without any server.
import assert from 'node:assert/strict';
import { once } from 'node:events';
import { test } from 'node:test';
import { Fenced, Lockfence, LockHeld, LockLost, PartlyApplied } from 'lockfence';
import { ExecutionError } from 'lockfence/redlock';
import { FakeLockfence, FakeRedlock } from 'lockfence/testing';

function mockClient() {
  const data = new Map();
  return {
    data,
    set: async (key, value) => data.set(key, value) && 'OK',
    hset: () => Promise.reject(new Error('WRONGTYPE other data')),
    incrby: async (key, by) => data.set(key, (data.get(key) ?? 0) + by).get(key),
  };
}

test('waiters are served in order, one at a time, with rising tokens', async () => {
  const client = mockClient();
  const served = [];
  const work = (index) => new FakeLockfence(client).using('a', ({ token }) => served.push([index, token]));
  const first = await new FakeLockfence(client).acquire('a');
  const all = Promise.all([0, 1, 2].map(work));
  await assert.rejects(new FakeLockfence(client).acquire('a', { wait: 20 }), LockHeld);
  await new FakeLockfence().using('a', { wait: 0 }, () => assert.deepEqual(served, []));
  await first.release();
  await all;
  assert.deepEqual(
    served,
    [0, 1, 2].map((index) => [index, first.token + index + 2]),
  );
});

test('breakLock tells the holder at once, and its writes are rejected', async () => {
  const client = mockClient();
  const locks = new FakeLockfence(client, { holder: 'test' });
  assert(locks instanceof Lockfence);
  const work = locks.using('a', async (lock) => {
    await lock.write('state', 'first');
    assert.equal((await locks.info('a')).holder, 'test');
    assert.equal(locks.breakLock('a'), true);
    assert(lock.signal.aborted);
    await assert.rejects(lock.write('state', 'late'), Fenced);
  });
  await assert.rejects(work, LockLost);
  assert.deepEqual([client.data.get('state'), locks.breakLock('a'), await locks.info('a')], ['first', false, null]);
});

test('leases expire, readers share, a semaphore counts, and a lock is handed over', async () => {
  const locks = new FakeLockfence();
  const short = await locks.acquire('a', { ttl: 600_000, renew: false });
  const [, , next] = await Promise.all([once(short.signal, 'abort'), short.extend(200), locks.acquire('a')]);
  await assert.rejects(short.check(), Fenced);
  await assert.rejects(next.write('state', 1), /give the fake a client/);
  await (await locks.resume(await next.detach())).release();
  for (const mode of [{ shared: true }, { limit: 2 }]) {
    const both = [await locks.acquire('b', mode), await locks.acquire('b', mode)];
    await assert.rejects(locks.acquire('b', { wait: 0, limit: mode.limit }), LockHeld);
    await Promise.all(both.map((lock) => lock.release()));
  }
});

test('transactions and fences write to the client that they are given', async () => {
  const [client, elsewhere] = [mockClient(), mockClient()];
  const locks = new FakeLockfence(client);
  const pay = (tx) => tx.call('INCRBY', 'paid', 30);
  const early = await locks.usingAll(['a', 'b'], async (both) => {
    assert.deepEqual(await both.transaction(pay), [30]);
    await assert.rejects(
      both.transaction((tx) => pay(tx).call('HSET', 'paid', 'by', 'me')),
      PartlyApplied,
    );
    await assert.rejects(
      both.transaction((tx) => pay(tx).call('NOTHING')),
      /unknown command/,
    );
    return both.fence(elsewhere);
  });
  assert.deepEqual(await early.transaction(pay), [30]);
  await locks.using('b', async (lock) => (await lock.fence(elsewhere)).call('INCRBY', 'paid', 1));
  await assert.rejects(early.transaction(pay), Fenced);
  assert.deepEqual([client.data.get('paid'), elsewhere.data.get('paid')], [60, 31]);
});

test('what a server or a driver refuses is refused', async () => {
  await new FakeLockfence(mockClient()).using('a', async (lock) => {
    await assert.rejects(lock.write('a', 1), /must not be the lock/);
    await assert.rejects(lock.call('HSET', 'hash', { field: 1 }), TypeError);
    assert.equal(await lock.call('INCRBY', ['count', 2]), 2);
  });
  await new FakeLockfence({ ...mockClient(), options: { keyPrefix: 'app:' } }).using('a', async (lock) => {
    await assert.rejects(lock.call('INCRBY', 'count', 1), /keyPrefix/);
    await assert.rejects(
      lock.transaction((tx) => tx.call('INCRBY', 'count', 1)),
      /keyPrefix/,
    );
    assert.equal(await lock.write('state', 1), 'OK');
  });
});

test("other locks' keys, keys with data and forbidden commands are refused", async () => {
  const mock = { ...mockClient(), customCommands: {}, multi: assert.fail };
  const locks = new FakeLockfence(mock);
  await locks.usingAll(['a', 'b'], async ({ locks: [lock] }) => {
    await assert.rejects(lock.write('b', 1), /WRONGTYPE/);
    await assert.rejects(lock.call('MULTI'), /cannot run/);
    await lock.write('data', 1);
    await assert.rejects(lock.fence(mock, 'data'), /WRONGTYPE/);
  });
  await assert.rejects(locks.acquire('data'), /WRONGTYPE/);
});

test('a hash arrives as a flat list', async () => {
  await new FakeLockfence({ hgetall: async () => ({ field: '1' }) }).using('a', async (lock) => {
    assert.deepEqual(await lock.call('HGETALL', 'hash'), ['field', '1']);
    assert.deepEqual(await lock.transaction((tx) => tx.call('HGETALL', 'hash')), [['field', '1']]);
  });
});

test('duplicates of ioredis-mock share their locks', async () => {
  const mock = { ...mockClient(), customCommands: {} };
  await new FakeLockfence(mock).using('a', () =>
    assert.rejects(new FakeLockfence({ ...mock }).acquire('a', { wait: 0 }), LockHeld),
  );
});

test('the fake for redlock', async () => {
  const client = mockClient();
  const redlock = new FakeRedlock([client], { retryCount: 0 });
  const lock = await (await redlock.acquire(['a', 'b'], 60_000)).extend(70_000);
  await assert.rejects(redlock.acquire(['b'], 60_000), ExecutionError);
  await lock.release();
  const work = redlock.using(['a'], 60_000, async (signal, held) => {
    await held.write('a', 'state', 'first');
    redlock.breakLock('a');
    assert(signal.aborted);
    await held.write('a', 'state', 'late');
  });
  await assert.rejects(work, Fenced);
  assert.equal(client.data.get('state'), 'first');
  await redlock.quit();
});

test('a list of clients stands for a quorum', async () => {
  const [client, data] = [mockClient(), mockClient()];
  const locks = new FakeLockfence([client, client, client]);
  await assert.rejects(locks.acquire('a', { limit: 2 }), /limit needs one server/);
  const first = await locks.acquire('a');
  await assert.rejects(first.write('state', 1), /quorum hold no data/);
  const early = await first.fence(data);
  const next = locks.using('a', async (lock) => (await lock.fence(data)).write('state', 'next'));
  await assert.rejects(new FakeLockfence([client, client, client]).acquire('a', { wait: 0 }), LockHeld);
  assert(locks.breakLock('a') && first.signal.aborted);
  await next;
  await assert.rejects(early.write('state', 'late'), Fenced);
  assert.equal(data.data.get('state'), 'next');
});

test('instances of ioredis-mock with the same data share their fences, and convert values as ioredis does', async () => {
  const context = {};
  const [one, other] = [0, 1].map(() => ({ ...mockClient(), customCommands: {}, context }));
  const locks = new FakeLockfence();
  const early = await locks.using('a', (lock) => lock.fence(one));
  await locks.using('a', async (lock) => (await lock.fence(other)).write('flag', true));
  await assert.rejects(early.write('flag', false), Fenced);
  assert.equal(other.data.get('flag'), 'true');
});

test('fenceSql under a fake lock accepts any rows of a mock', async () => {
  await new FakeLockfence().using('a', async (lock) => {
    const fence = (rows) => lock.fenceSql({ query: async () => ({ rows }) });
    for (const rows of [[{}], [{ id: 7 }, { id: 8 }], [1]]) await fence(rows);
    await assert.rejects(fence([]), { name: 'Fenced' });
  });
});
