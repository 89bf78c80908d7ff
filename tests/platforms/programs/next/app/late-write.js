import { Redis } from 'ioredis';
import { Fenced, Lockfence } from 'lockfence';

export async function lateWrite() {
  // This is how Next.js applications usually share a database client.
  globalThis.redis ??= new Redis(process.env.REDIS_URL);
  globalThis.locks ??= new Lockfence(globalThis.redis);

  const lock = await globalThis.locks.acquire('lock:next', { ttl: 3_600_000 });
  await globalThis.redis.call('LOCK.BREAK', 'lock:next');
  const error = await lock.write('data', 'late').catch((thrown) => thrown);
  return `${error.name}: ${error instanceof Fenced}`;
}
