// Many locks at once with lockfence or a peer; src/libraries/batch.rs describes the input and output.
import { createInterface } from 'node:readline';
import { setTimeout as sleep } from 'node:timers/promises';
import { Redis } from 'ioredis';
import { Lockfence, LockHeld } from 'lockfence';
import { Mutex, Semaphore } from 'redis-semaphore';
import Redlock from 'redlock';

const TTL_MS = 30_000;

type Held = { release(): Promise<unknown> };
/** What one holder acquires, for each kind of round that the library supports. */
type Library = Record<string, (name: string, count: number, wait?: number) => Promise<Held>>;

function numbered(name: string, count: number): string[] {
  return Array.from({ length: count }, (_, number) => `${name}:${number}`);
}

function holders(kind: string, name: string, count: number): string[] {
  if (kind === 'group') return [name];
  return kind === 'locks' ? numbered(name, count) : Array(count).fill(name);
}

const libraries: Record<string, (client: Redis) => Library> = {
  ioredis(client) {
    const locks = new Lockfence(client);
    return {
      locks: (name) => locks.acquire(name),
      readers: (name, _count, wait) => locks.acquire(name, { shared: true, wait }),
      semaphore: (name, limit) => locks.acquire(name, { limit }),
      group: (name, count) => locks.acquireAll(numbered(name, count)),
    };
  },

  'redis-semaphore'(client) {
    const options = { lockTimeout: TTL_MS };
    const acquire = (lock: Mutex | Semaphore) => lock.acquire().then(() => lock);
    return {
      locks: (name) => acquire(new Mutex(client, name, options)),
      semaphore: (name, limit) => acquire(new Semaphore(client, name, limit, options)),
    };
  },

  redlock(client) {
    const redlock = new Redlock([client]);
    return {
      locks: (name) => redlock.acquire([name], TTL_MS),
      group: (name, count) => redlock.acquire(numbered(name, count), TTL_MS),
    };
  },
};

const [driver, port] = process.argv.slice(2);
const library = libraries[driver](new Redis(Number(port), '127.0.0.1'));

async function stream(name: string, count: number, [gap, hold, wait]: number[]): Promise<string> {
  let admitted = 0;
  let longest = 0;
  const read = async (delay: number) => {
    await sleep(delay);
    const asked = performance.now();
    const held = await library.readers(name, count, wait).catch((error) => {
      if (!(error instanceof LockHeld)) throw error;
    });
    longest = Math.max(longest, performance.now() - asked);
    if (!held) return;
    admitted += 1;
    await sleep(hold);
    await held.release();
  };
  await Promise.all(Array.from({ length: count }, (_, number) => read(number * gap)));
  return `${admitted} ${longest / 1000}`;
}

async function round(name: string, kind: string, count: number): Promise<string> {
  const began = performance.now();
  const all = await Promise.all(holders(kind, name, count).map((own) => library[kind](own, count)));
  const acquired = performance.now();
  await Promise.all(all.map((held) => held.release()));
  return `${(acquired - began) / 1000} ${(performance.now() - acquired) / 1000}`;
}

for await (const line of createInterface(process.stdin)) {
  const [name, kind, ...numbers] = line.split(' ');
  const [count, ...pace] = numbers.map(Number);
  console.log(await (kind === 'stream' ? stream(name, count, pace) : round(name, kind, count)));
}
process.exit();
