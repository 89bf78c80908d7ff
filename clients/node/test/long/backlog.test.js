// The library on module 1.1.0, which holds each reply for the replicas and cannot defer one.
import assert from 'node:assert/strict';
import { execFileSync } from 'node:child_process';
import { once } from 'node:events';
import { join } from 'node:path';
import { test } from 'node:test';
import { Worker } from 'node:worker_threads';
import { Lockfence } from 'lockfence';
import { DRIVERS, defer, host, SYNC_FROM_DISK, serve, times, until } from '../helpers.js';

const TTL = 8000;
const ROUND_TRIP_MS = 25;
/** They take longer than the ttl. */
const WRITES = 400;

test("behind a backlog of writes, no lock is lost, and no time limit of the library's runs out", async (t) => {
  const script = join(import.meta.dirname, '../../../../scripts/released');
  const module = String(execFileSync(script, ['931e33a'])).trim();
  const primary = await serve(t, { module, lines: [SYNC_FROM_DISK] });
  const workerData = { host, port: primary.port, delay: ROUND_TRIP_MS };
  const link = new Worker(new URL('slow-link.js', import.meta.url), { workerData });
  defer(t, () => link.terminate());
  const [port] = await once(link, 'message');
  await serve(t, { module, lines: [`replicaof ${host} ${port}`] });
  await until(async () => /state=online/.test(await primary.run('INFO replication')));
  await primary.run('CONFIG SET lockfence.replica-wait-ms 15000');
  await until(async () => (await primary.run('INFO lockfence')).includes('replica_wait_state:ok'));

  await times(DRIVERS.length, async (index) => {
    const { name, single } = DRIVERS[index];
    const locks = new Lockfence(await single(t, primary), { ttl: 600_000 });
    await locks.using(name, { ttl: TTL }, async (lock) => {
      const other = await locks.acquire(`${name}:other`);
      const [counts, isExtended, info] = await Promise.all([
        times(WRITES, () => lock.call('INCR', `${name}:count`)),
        other.extend(),
        locks.info(name),
        locks.acquire(`${name}:free`, { wait: 0 }),
      ]);
      assert.deepEqual([counts.at(-1), isExtended, info.token], [WRITES, true, lock.token]);
    });
  });
  assert.doesNotMatch(await primary.run('INFO commandstats'), /(lock|fence)\..*(rejected|failed)_calls=[1-9]/);
});
