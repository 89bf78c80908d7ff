// Leader election: the leader is the holder of a lock. Start this in several terminals, and stop or freeze the leader:
//
//   node examples/leader.js alice [redis://127.0.0.1:6379]
import { setTimeout as sleep } from 'node:timers/promises';
import { Fenced, Lockfence, LockLost } from 'lockfence';
import { createClient } from 'redis';

const [name, url] = process.argv.slice(2);
const redis = createClient({ url }).on('error', (error) => console.error(error.message));
const locks = new Lockfence(await redis.connect(), { name, ttl: 10_000 });

const shutdown = new AbortController();
for (const event of ['SIGINT', 'SIGTERM']) process.once(event, () => shutdown.abort());

async function lead(lock) {
  console.log('leading');
  while (!lock.signal.aborted && !shutdown.signal.aborted) {
    await lock.write('{leader}:heartbeat', Date.now()); // rejected once there is another leader
    await sleep(200);
  }
}

while (!shutdown.signal.aborted) {
  const leader = await locks.info('leader');
  if (leader) console.log(`following ${leader.holder}`);
  try {
    await locks.using('leader', { signal: shutdown.signal }, lead);
  } catch (error) {
    if (error instanceof LockLost || error instanceof Fenced) console.log('stepped down');
    else if (error !== shutdown.signal.reason) throw error;
  }
}
redis.destroy();
