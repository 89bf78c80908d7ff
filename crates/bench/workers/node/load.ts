// Many concurrent requests with lockfence or redis-semaphore; src/libraries/load.rs describes the input and output.
import { createInterface } from 'node:readline';
import { Redis } from 'ioredis';
import { Lockfence } from 'lockfence';
import { createClient } from 'redis';
import { Mutex } from 'redis-semaphore';

const TTL_MS = 30_000;

type Cycle = (name: string, reads: number, writes: number) => Promise<void>;

function ours(locks: Lockfence): Cycle {
  return (name, reads, writes) =>
    locks.using(name, async (lock) => {
      for (let done = 0; done < reads; done += 1) await lock.call('GET', `${name}:data`);
      for (let done = 0; done < writes; done += 1) await lock.write(`${name}:data`, 'value');
    });
}

function peer(client: Redis): Cycle {
  return async (name, reads, writes) => {
    const mutex = new Mutex(client, name, { lockTimeout: TTL_MS });
    await mutex.acquire();
    for (let done = 0; done < reads; done += 1) await client.get(`${name}:data`);
    for (let done = 0; done < writes; done += 1) await client.set(`${name}:data`, 'value');
    await mutex.release();
  };
}

async function connect(driver: string, url: string): Promise<Cycle> {
  if (driver === 'redis-semaphore') return peer(new Redis(url));
  return ours(new Lockfence(driver === 'ioredis' ? new Redis(url) : await createClient({ url }).connect()));
}

const [driver, port] = process.argv.slice(2);
const cycle = await connect(driver, `redis://127.0.0.1:${port}`);

for await (const line of createInterface(process.stdin)) {
  const [name, ...numbers] = line.split(' ');
  const [requests, roundMs, reads, writes] = numbers.map(Number);
  const began = performance.now();
  let turns = 0;
  const repeat = async (own: string) => {
    while (performance.now() - began < roundMs) {
      await cycle(own, reads, writes);
      turns += 1;
    }
  };
  await Promise.all(Array.from({ length: requests }, (_, number) => repeat(`${name}:${number}`)));
  console.log(`${turns} ${(performance.now() - began) / 1000}`);
}
process.exit();
