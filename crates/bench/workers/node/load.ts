// Many concurrent requests with the Node library; src/libraries/load.rs describes the input and output.
import { createInterface } from 'node:readline';
import { Redis } from 'ioredis';
import { Lockfence } from 'lockfence';
import { createClient } from 'redis';

const [driver, port] = process.argv.slice(2);
const url = `redis://127.0.0.1:${port}`;
const locks = new Lockfence(driver === 'ioredis' ? new Redis(url) : await createClient({ url }).connect());

for await (const line of createInterface(process.stdin)) {
  const [name, requests, roundMs] = line.split(' ');
  const began = performance.now();
  let turns = 0;
  const repeat = async (own: string) => {
    while (performance.now() - began < Number(roundMs)) {
      await locks.using(own, (lock) => lock.write(`${own}:data`, 'value'));
      turns += 1;
    }
  };
  await Promise.all(Array.from({ length: Number(requests) }, (_, number) => repeat(`${name}:${number}`)));
  console.log(String((1000 * turns) / (performance.now() - began)));
}
process.exit();
