// A waiter tells the server how long it has stood in the local queue, once, and also works with module 2.0.0.
import assert from 'node:assert/strict';
import { test } from 'node:test';
import { setTimeout as sleep } from 'node:timers/promises';
import { Lockfence } from 'lockfence';
import { startFaultyProxy } from './faulty-proxy.js';
import { DRIVERS, serve, times, until, waitersAt, warningsOf } from './helpers.js';

const BEHIND = 3;
const STOOD_MS = 50;
const asModule200 = (line) => / WAITED /.test(line) && !/ SHARED/.test(line) && 'ERR WAITED needs SHARED';

async function setUp(t, { single }, size, refuse) {
  const servers = await times(size, () => serve(t));
  const proxies = await times(size, async (at) => Object.assign(await startFaultyProxy(t, servers[at]), { refuse }));
  const locks = new Lockfence(await times(size, (at) => single(t, proxies[at])));
  const lines = () => proxies.flatMap(({ commands }) => commands);
  const waited = () => lines().flatMap((line) => / WAITED (\d+)/.exec(line)?.slice(1).map(Number) ?? []);
  return { servers, locks, waited };
}

/** One caller waits at the server, and others behind it. Then each gets the lock. */
async function waitInLine({ servers, locks }, options) {
  const holder = await locks.acquire('a', options);
  const first = locks.using('a', options, () => {});
  await until(async () => (await waitersAt(servers, 'a')) > 0);
  const others = times(BEHIND, () => locks.using('a', options, () => {}));
  await sleep(2 * STOOD_MS);
  await holder.release();
  await Promise.all([first, others]);
}

for (const driver of DRIVERS) {
  for (const [size, options] of [
    [1, {}],
    [1, { limit: 1 }],
    [3, {}],
  ]) {
    const where = `${driver.name}, ${size} server(s), ${JSON.stringify(options)}`;

    test(`${where}: each waiter that has stood in line sends its time once`, async (t) => {
      const setup = await setUp(t, driver, size);
      await setup.locks.using('a', options, () => {});
      assert.deepEqual(setup.waited(), []);
      await waitInLine(setup, options);
      // A semaphore's first waiter stands in line during its try.
      const long = setup.waited().slice(-BEHIND);
      assert(setup.waited().length <= BEHIND + (options.limit ?? 0), String(setup.waited()));
      assert(long.length === BEHIND && long.every((ms) => ms >= STOOD_MS), String(long));
    });

    test(`${where}: module 2.0.0 refuses it once for each local queue`, async (t) => {
      const [setup, warnings] = [await setUp(t, driver, size, asModule200), warningsOf(t)];
      for (const queues of [1, 2]) {
        await waitInLine(setup, options);
        assert.equal(setup.waited().length, queues);
      }
      assert.deepEqual(warnings, []);
    });
  }

  for (const size of [1, 3]) {
    for (const refuse of [undefined, asModule200]) {
      const where = `${driver.name}, ${size} server(s)${refuse ? ', module 2.0.0' : ''}`;
      test(`${where}: a wait that ends in line sends its time with its last try`, async (t) => {
        const { locks, waited } = await setUp(t, driver, size, refuse);
        const holder = await locks.acquire('a');
        const first = locks.using('a', () => {});
        await assert.rejects(locks.acquire('a', { wait: 1000 }), { name: 'LockHeld' });
        assert(waited().length === 1 && waited()[0] >= 500, String(waited()));
        await holder.release();
        await first;
      });
    }
  }
}
