// A suspend, as a process sees it: the wall clock and the uptime leap, and the monotonic clock does not.
import assert from 'node:assert/strict';
import os from 'node:os';
import { test } from 'node:test';
import { ioredis, serve } from './helpers.js';

const HOUR = 3_600_000;
const leaps = { wall: 0, uptime: 0 };
const [wall, uptime] = [Date.now, os.uptime];
Date.now = () => wall() + leaps.wall;
os.uptime = () => uptime() + leaps.uptime / 1000;
const { Lockfence, LockLost } = await import('lockfence');

test('a suspend counts against a lease, and a step of the wall clock does not', async (t) => {
  const locks = new Lockfence(await ioredis.single(t, await serve(t)));
  const [short, long] = [await locks.acquire('a', { ttl: HOUR / 2 }), await locks.acquire('b', { ttl: 2 * HOUR })];
  for (const step of [HOUR, -3 * HOUR]) {
    leaps.wall += step;
    assert(short.remaining > HOUR / 4 && !short.signal.aborted);
  }

  leaps.wall += HOUR;
  leaps.uptime += HOUR;
  assert.deepEqual([short.remaining, short.signal.aborted], [0, true]);
  assert(long.remaining > HOUR / 2 && long.remaining < HOUR);
  await assert.rejects(short.release(), LockLost);
  await long.release();
});
