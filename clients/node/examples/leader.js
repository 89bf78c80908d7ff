// Leader election: the leader is the holder of a lock. Start this in several terminals, and stop or freeze the leader:
//
//   node examples/leader.js alice [redis://127.0.0.1:6379]
//
// It uses ioredis, which connects in the background, so it can start during a failover.
// For Sentinel, replace the line that makes `redis` with the login for ioredis in DRIVERS.md, without its import.
import { once } from 'node:events';
import { setTimeout as sleep } from 'node:timers/promises';
import Redis from 'ioredis';
import { Fenced, Lockfence, LockLost, NoQuorum } from 'lockfence';

const ELECTION = 'lock:{report}';

const [holder, url] = process.argv.slice(2);
const redis = new Redis(url);
redis.on('error', (error) => console.error(error.message));
const locks = new Lockfence(redis, { holder }); // the default TTL of 30 s outlasts a failover

const shutdown = new AbortController();
for (const event of ['SIGINT', 'SIGTERM']) process.once(event, () => shutdown.abort());

async function lead(lock) {
  console.log('leading');
  // In an outage, a write can wait for a long time. That must delay neither a loss nor the shutdown.
  const stop = AbortSignal.any([lock.signal, shutdown.signal]);
  await Promise.race([beat(lock, stop), once(stop, 'abort')]);
}

async function beat(lock, stop) {
  while (!stop.aborted) {
    try {
      await lock.write('{report}:heartbeat', Date.now()); // rejected once there is another leader
    } catch (error) {
      if (isLoss(error) || error.message.includes('NOPERM')) throw error;
      // In a pause or a failover, a write fails although this process still leads.
      console.error(`no heartbeat: ${error.message}`);
    }
    await sleep(500);
  }
}

/** A loss can also arrive inside an AbortError or a SuppressedError. */
function isLoss(error) {
  if (error instanceof LockLost || error instanceof Fenced) return true;
  return Boolean(error) && [error.cause, error.error, error.suppressed].some(isLoss);
}

while (!shutdown.signal.aborted) {
  try {
    const leader = await locks.info(ELECTION);
    if (leader) console.log(`following ${leader.holder}`);
    await locks.using(ELECTION, { signal: shutdown.signal }, lead);
  } catch (error) {
    if (isLoss(error)) {
      console.log('stepped down');
    } else if (error instanceof NoQuorum) {
      console.error(`no election: ${error.message}`);
      await sleep(1000);
    } else if (error !== shutdown.signal.reason) {
      throw error;
    }
  }
}
redis.disconnect();
