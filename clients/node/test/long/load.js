// Ten thousand waiters and holders in one process. That needs most of a core, so no other test file runs beside it.
import assert from 'node:assert/strict';
import { test } from 'node:test';
import { Lockfence } from 'lockfence';
import { DRIVERS, serve, stat, times, until } from '../helpers.js';

const MANY = 10_000;

for (const { name, single } of DRIVERS) {
  for (const names of [1, 1000]) {
    test(`${name}: waiters for ${names} lock(s) are served over at most 64 connections`, async (t) => {
      const server = await serve(t, { lines: ['maxclients 65'] });
      const locks = new Lockfence(await single(t, server));
      await times(names, (index) => server.run(`LOCK.ACQUIRE ${index} other 600000`));
      const waits = times(MANY, (index) => locks.using(`${index % names}`, {}, (lock) => lock.call('INCR', 'served')));
      await until(async () => (await stat(server, 'blocked_clients')) >= Math.min(names, 32));
      await times(names, (index) => server.run(`LOCK.RELEASE ${index} other`));
      await waits;
      assert.deepEqual([await server.run('GET served'), await stat(server, 'rejected_connections')], [`${MANY}`, 0]);
    });
  }

  test(`${name}: held locks stay renewed`, async (t) => {
    const server = await serve(t);
    const locks = new Lockfence(await single(t, server), { ttl: 30_000 });
    const held = await times(MANY, (index) => locks.acquire(`${index}`));
    const firstLeasesEnd = performance.now() + 30_000;
    await until(() => held.every(({ remaining }) => remaining > 0 && performance.now() + remaining > firstLeasesEnd));
    assert((await stat(server, 'cmdstat_lock.extend')) >= MANY);
    await Promise.all(held.map((lock) => lock.release()));
  });
}
