// Holds a lock until it is lost, and then tries a late write. Usage: holder.mjs node-redis|ioredis PORT
import assert from 'node:assert';
import { once } from 'node:events';
import { Redis } from 'ioredis';
import { Lockfence } from 'lockfence';
import { createClient } from 'redis';

assert.equal(process.platform, 'win32');
const [driver, port] = process.argv.slice(2);
const url = `redis://127.0.0.1:${port}`;
const redis = driver === 'ioredis' ? new Redis(url) : await createClient({ url }).connect();

const lock = await new Lockfence(redis).acquire('lock', { ttl: 6000 });
await lock.write('data', 'in time');
await once(lock.signal, 'abort');
await assert.rejects(lock.write('data', 'late'), { name: /^(Fenced|LockLost)$/ });
console.log('rejected');
await redis.quit();
