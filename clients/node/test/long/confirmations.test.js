// oldest.js runs the same cases with the oldest drivers.
import assert from 'node:assert/strict';
import { describe, test } from 'node:test';
import { Lockfence } from 'lockfence';
import { CASES } from '../confirmations.js';
import { DRIVERS, ioredis, stall, startProxy, startReplicated } from '../helpers.js';

describe('before a confirmation', { concurrency: 4 }, () => {
  for (const driver of DRIVERS) {
    for (const [name, run] of Object.entries(CASES)) test(`${driver.name}: ${name}`, (t) => run(t, driver));
  }
});

test('a stall of the process does not fail the confirmation of a client that has quit', async (t) => {
  const proxy = await startProxy(t, (await startReplicated(t)).primary);
  const redis = await ioredis.single(t, proxy);
  const lock = await new Lockfence(redis).acquire('lock', { ttl: 600_000 });
  proxy.before = (bytes) => bytes.includes('\r\nCONFIRM\r\n') && stall(2100);
  const [counts] = await Promise.all([lock.transaction((tx) => tx.call('INCR', 'count')), redis.quit()]);
  assert.deepEqual(counts, [1]);
});
