// The worker for Node's libraries; src/libraries/team.rs describes its input and output.
import { readFileSync } from 'node:fs';
import { createInterface } from 'node:readline';
import { setTimeout as sleep } from 'node:timers/promises';
import { Redis } from 'ioredis';
import { Lockfence } from 'lockfence';
import { Mutex, RedlockMutex } from 'redis-semaphore';
import Redlock, { ExecutionError } from 'redlock';

const TTL_MS = 30_000;

/** Without `retryMs`, the library uses its default. After the round's `end`, it may give up without a lock. */
type Acquire = (name: string, end: number, retryMs?: number) => Promise<{ release(): Promise<unknown> } | undefined>;

const libraries: Record<string, (clients: Redis[]) => Acquire> = {
  lockfence(clients) {
    const locks = new Lockfence(clients.length > 1 ? clients : clients[0], { ttl: TTL_MS });
    return (name) => locks.acquire(name);
  },

  redlock(clients) {
    const redlock = new Redlock(clients);
    return async (name, end, retryMs) => {
      // Between its own retries, redlock keeps the servers that it has won, so quick retries stall on a split vote.
      // It releases them when it gives up: to retry quickly, let it give up at once.
      const settings = retryMs ? { retryCount: 0 } : undefined;
      while (performance.now() < end) {
        try {
          return await redlock.acquire([name], TTL_MS, settings);
        } catch (error) {
          if (!(error instanceof ExecutionError)) throw error;
          if (retryMs) await sleep(retryMs * (0.5 + Math.random()));
        }
      }
      return undefined;
    };
  },

  'redis-semaphore'(clients) {
    return async (name, _end, retryMs) => {
      const options = { lockTimeout: TTL_MS, retryInterval: retryMs };
      const mutex =
        clients.length > 1 ? new RedlockMutex(clients, name, options) : new Mutex(clients[0], name, options);
      await mutex.acquire();
      return mutex;
    };
  },
};

const [library, ...ports] = process.argv.slice(2);
const acquire = libraries[library](ports.map((port) => new Redis(Number(port), '127.0.0.1')));
const manifest = new URL(`node_modules/${library}/package.json`, import.meta.url);
console.log(JSON.parse(readFileSync(manifest, 'utf8')).version.replace(/^v/, ''));

for await (const line of createInterface(process.stdin)) {
  const [name, holdMs, roundMs, setting] = line.split(' ');
  const hold = Number(holdMs);
  const retryMs = setting === 'default' ? undefined : Number(setting);
  const end = performance.now() + Number(roundMs);
  let grants = 0;
  let longest = 0;
  for (let asked = performance.now(); asked < end; asked = performance.now()) {
    const lock = await acquire(name, end, retryMs);
    const granted = performance.now();
    longest = Math.max(longest, granted - asked);
    if (granted < end) grants += 1;
    if (hold > 0) await sleep(hold);
    await lock?.release();
  }
  console.log(`${grants} ${longest}`);
}
process.exit();
