// A lock on a majority of three independent servers.
import assert from 'node:assert/strict';
import { after, before, test } from 'node:test';
import { setTimeout as sleep } from 'node:timers/promises';
import { createClient } from 'redis';
import { Fenced, LockHeld, Lockfence, LockLost, NoQuorum } from 'lockfence';
import Redlock from 'lockfence/redlock';
import { until } from './helpers.js';
import { startServer } from './servers.js';

let servers, clients, locks;
before(async () => {
  servers = await Promise.all([startServer(), startServer(), startServer()]);
  clients = await Promise.all(servers.map(({ url }) => createClient({ url }).connect()));
  locks = new Lockfence(clients);
});
after(async () => {
  clients.forEach((client) => client.destroy());
  await Promise.all(servers.map((server) => server.stop()));
});

test('one holder at a time, and each has a higher token', async () => {
  let holders = 0;
  let latest = 0;
  const work = async () => {
    for (let i = 0; i < 20; i++) {
      await locks.using('busy', {}, async ({ token }) => {
        assert.equal(++holders, 1);
        assert(token > latest, `${token} after ${latest}`);
        latest = token;
        await sleep(1);
        holders--;
      });
    }
  };
  await Promise.all(Array.from({ length: 8 }, work));
});

test('the token covers a majority, although the servers issue different ones', async () => {
  // One server is seconds ahead of the clock, another behind it: they grant different tokens.
  const ahead = (Date.now() + 8000) * 1000;
  await servers[0].run(`LOCK.ACQUIRE uneven someone 30000 MINTOKEN ${ahead}`);
  await servers[0].run('LOCK.RELEASE uneven someone');
  await servers[1].run(`LOCK.ACQUIRE uneven someone 30000 MINTOKEN ${ahead - 4_000_000}`);
  await servers[1].run('LOCK.RELEASE uneven someone');
  const lock = await locks.acquire('uneven');
  const counters = await Promise.all(
    servers.map(async (server) => Number((await server.run('LOCK.INFO uneven')).counter)),
  );
  assert(counters.filter((counter) => counter >= lock.token).length >= 2, `${lock.token} of ${counters}`);
  assert(lock.token > ahead - 4_000_000);
  await lock.release();
});

test('a server whose tokens are too far ahead is left out', async () => {
  // One that has just restarted is 30 seconds ahead, and others refuse to follow.
  const server = (token) => ({
    options: {},
    async call(command, name, owner, ttl, option, minimum) {
      await sleep(token === 900 ? 0 : 5);
      if (command === 'LOCK.ACQUIRE') return token;
      if (minimum > token + 10) throw new Error('ERR MINTOKEN is too far ahead');
      return 1;
    },
  });
  const locks = new Lockfence([server(900), server(100), server(101)]);
  const lock = await locks.acquire('restarted', { wait: 0 });
  assert.equal(lock.token, 101);
  await lock.release();
});

test('an error is no answer: a slow server has time to make a majority', async () => {
  const server = (ms, error) => {
    const answer = async () => {
      await sleep(ms);
      if (error) throw error;
      return 1;
    };
    return { options: {}, call: answer, eval: answer };
  };
  const servers = [server(0, new Error('LOADING')), server(1), server(200)];
  await (await new Lockfence(servers).acquire('slow', { wait: 0 })).release();
  await (await new Redlock(servers).acquire(['slow'], 5000, { retryCount: 0 })).release();
});

test('info asks again while the answers are open, and a slow server can still decide', async () => {
  const held = ['state', 'held', 'owner', 'me/1', 'token', 7, 'mode', 'exclusive'];
  const server = (answer) => ({ options: {}, call: async () => answer() });
  for (const [reply, holder] of [[held, 'me'], [null, undefined]]) {
    let questions = 0;
    const free = server(() => void questions++);
    const slow = server(() => until(() => questions >= 3).then(() => reply));
    assert.equal((await new Lockfence([server(() => held), free, slow]).info('open'))?.holder, holder);
  }
});

test('info keeps the answer of a server that hangs at the next question', async () => {
  const held = ['state', 'held', 'owner', 'me/1', 'token', 7, 'mode', 'exclusive'];
  let questions = 0;
  const calls = [
    async () => held,
    async () => (++questions === 1 ? null : new Promise(() => {})),
    () => until(() => questions >= 2).then(() => held),
  ];
  assert.equal((await new Lockfence(calls.map((call) => ({ options: {}, call }))).info('open')).holder, 'me');
});

test('one server that hangs causes no delay, and two leave no majority', async () => {
  servers[2].freeze();
  try {
    const start = performance.now();
    for (let i = 0; i < 20; i++) await locks.using('hanging', {}, async () => {});
    assert(performance.now() - start < 5000); // a timeout for each would take far longer
    servers[1].freeze();
    await assert.rejects(locks.acquire('hanging', { wait: 0 }), NoQuorum);
  } finally {
    servers[1].thaw();
    servers[2].thaw();
  }
  // The two may have granted the lock meanwhile. They got it back.
  await (await locks.acquire('hanging', { wait: 5000 })).release();
});

test('a lock is kept while a majority has it, and lost after that', async () => {
  // A renewal would take the lease back at the first server.
  const lock = await locks.acquire('shrinking', { ttl: 3_600_000 });
  for (const server of servers) await until(() => server.run('LOCK.INFO shrinking'));
  await assert.rejects(locks.acquire('shrinking', { wait: 0 }), LockHeld);
  await servers[0].run('LOCK.BREAK shrinking');
  await sleep(1000);
  assert(!lock.signal.aborted);
  await servers[1].run('LOCK.BREAK shrinking');
  await until(() => lock.signal.aborted);
  await assert.rejects(lock.release(), LockLost);
});

test('data elsewhere is guarded by a fence', async (t) => {
  const data = await startServer();
  const redis = await createClient({ url: data.url }).connect();
  t.after(() => (redis.destroy(), data.stop()));

  const first = await locks.acquire('account');
  await assert.rejects(first.write('balance', 1), /lock\.fence/);
  const early = await first.fence(redis);
  await early.write('balance', 1);
  await first.release();

  const second = await locks.acquire('account');
  await early.check(); // the fence has not seen a higher token yet
  const late = await second.fence(redis);
  await assert.rejects(early.check(), Fenced);
  await assert.rejects(early.write('balance', 2), Fenced);
  await late.write('balance', 3);
  assert.equal(await redis.get('balance'), '3');
  await second.release();
});
