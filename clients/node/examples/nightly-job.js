// Start this on several hosts at once: one runs the job, and the others skip it after a minute.
//
//   node examples/nightly-job.js JOB [redis://127.0.0.1:6379]
//
// It uses ioredis, which connects in the background, so it can start during a failover.
// For Sentinel, replace the line that makes `redis` with the login for ioredis in DRIVERS.md, without its import.
import { setTimeout as sleep } from 'node:timers/promises';
import Redis from 'ioredis';
import { Fenced, Lockfence, LockHeld, LockLost } from 'lockfence';

const WAIT = 60_000; // outlasts a pause or a failover
const HOLD = 300_000; // outlasts the other hosts' waits
const TTL = 360_000; // outlasts HOLD, so the lock stays even if the release fails

/** A write that has failed may have run. This one is safe to repeat, unlike an INCRBY. */
async function save(lock, key, result) {
  const deadline = performance.now() + WAIT;
  for (;;) {
    try {
      return await lock.write(key, result);
    } catch (error) {
      if (error instanceof LockLost || error instanceof Fenced || performance.now() > deadline) throw error;
      console.error(`not saved yet: ${error.message}`);
      await sleep(1000);
    }
  }
}

const [job, url] = process.argv.slice(2);
const redis = new Redis(url);
redis.on('error', (error) => console.error(error.message));
const locks = new Lockfence(redis);
const key = `{report}:${job}`;
try {
  await locks.using(`lock:${key}`, { wait: WAIT, ttl: TTL, holdAtLeast: HOLD }, async (lock) => {
    console.log('running the job');
    await sleep(2000, null, { signal: lock.signal }); // your work
    await save(lock, key, 'done');
  });
} catch (error) {
  if (!(error instanceof LockHeld)) throw error;
  console.log(`skipped: ${error.message}`);
} finally {
  redis.disconnect();
}
