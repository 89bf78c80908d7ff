// UNCONFIRMED: a command has run, but the replicas have not confirmed it. It counts as a lost reply.
import assert from 'node:assert/strict';
import { describe, test } from 'node:test';
import { Lockfence } from 'lockfence';
import Redlock from 'lockfence/redlock';
import { startFaultyProxy } from './faulty-proxy.js';
import { DRIVERS, ioredis, serve, times, until } from './helpers.js';

const LONG = { ttl: 600_000 };
const IN_DOUBT = { name: 'Error', message: /: the commands may or may not have run$/ };
const NO_QUORUM = { name: 'NoQuorum', message: /UNCONFIRMED/ };

async function start(t, { single }, size = 1, options = {}) {
  const servers = await times(size, () => serve(t));
  const proxies = await times(size, (at) => startFaultyProxy(t, servers[at]));
  const clients = await times(size, (at) => single(t, proxies[at], options));
  return {
    servers,
    clients,
    locks: new Lockfence(clients, LONG),
    /** At each server, so many of the next commands that match get UNCONFIRMED. */
    unconfirm(pattern, count = Number.POSITIVE_INFINITY) {
      for (const proxy of proxies) {
        let left = count;
        proxy.unconfirm = (line) => pattern.test(line) && left-- > 0;
      }
    },
    sent: (pattern) => proxies.flatMap(({ commands }) => commands).filter((line) => pattern.test(line)),
    async untilFree(...names) {
      for (const server of servers) {
        for (const name of names) await until(async () => (await server.run(`LOCK.INFO ${name}`))?.state !== 'held');
      }
    },
  };
}

describe('UNCONFIRMED', { concurrency: 4 }, () => {
  for (const driver of DRIVERS) {
    test(`${driver.name}: a redlock's write is in doubt, and is sent once`, async (t) => {
      const { clients, unconfirm, sent } = await start(t, driver);
      const redlock = await new Redlock(clients).acquire(['r'], LONG.ttl);
      unconfirm(/^FENCE.(WRITE|CALL)/);
      await assert.rejects(redlock.write('r', 'text', 'words'), IN_DOUBT);
      assert.equal(sent(/ text /).length, 1);
    });

    for (const size of [1, 3]) {
      const on = `${driver.name}, ${size} server(s)`;

      test(`${on}: an aborted acquire and a redlock's acquire leave no lease`, async (t) => {
        const { clients, locks, unconfirm, untilFree } = await start(t, driver, size);
        unconfirm(/^LOCK.ACQUIRE/);
        await assert.rejects(locks.acquire('a', { signal: AbortSignal.timeout(100) }), { name: 'TimeoutError' });
        const refusal = await new Redlock(clients, { retryCount: 0 }).acquire(['r'], LONG.ttl).catch((error) => error);
        assert.deepEqual([refusal.name, refusal.cause.name], ['ExecutionError', 'NoQuorum']);
        await untilFree('a', 'lockfence:{r}');
      });

      test(`${on}: renewals keep trying, and a failed detach or resume keeps the lock`, async (t) => {
        const { locks, unconfirm, sent } = await start(t, driver, size);
        const lock = await locks.acquire('a');
        unconfirm(/^LOCK.EXTEND/);
        const [isExtended] = await Promise.all([lock.extend(), assert.rejects(lock.detach(), NO_QUORUM)]);
        assert.deepEqual([isExtended, lock.signal.aborted], [false, false]);

        unconfirm(/^LOCK.EXTEND/, 0);
        const remaining = lock.remaining;
        await until(() => lock.remaining > remaining);
        const detached = await lock.detach();
        unconfirm(/^LOCK.EXTEND/);
        await assert.rejects(locks.resume(detached), NO_QUORUM);
        unconfirm(/^LOCK.EXTEND/, 0);
        assert.equal((await locks.resume(detached)).token, lock.token);
        assert.deepEqual(sent(/^LOCK.RELEASE/), []);
      });
    }
  }

  test('a write is not sent again by a client that reconnects and resends on every error', async (t) => {
    const { servers, locks, unconfirm } = await start(t, ioredis, 1, { reconnectOnError: () => 2 });
    const lock = await locks.acquire('a');
    unconfirm(/^FENCE.CALL/, 1);
    await assert.rejects(lock.call('INCR', 'count'), /may or may not have run/);
    assert.equal(await servers[0].run('GET count'), '1');
  });

  test("a redlock's extension fails, and the lock can still be extended and released", async (t) => {
    const { clients, unconfirm, untilFree } = await start(t, ioredis);
    const lock = await new Redlock(clients).acquire(['r'], LONG.ttl);
    unconfirm(/^LOCK.EXTEND/, 1);
    await assert.rejects(lock.extend(LONG.ttl), { name: 'ExecutionError' });
    await (await lock.extend(LONG.ttl)).release();
    await untilFree('lockfence:{r}');
  });
});
