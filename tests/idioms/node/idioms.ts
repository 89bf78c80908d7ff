// The idioms on redlock 4 and 5 and redis-semaphore, and their ports. program.py describes the protocol.
import { createRequire } from 'node:module';
import { createInterface } from 'node:readline';
import { Redis } from 'ioredis';
import { Lockfence, LockHeld } from 'lockfence';
import * as dropIn from 'lockfence/redlock';
import { Mutex, TimeoutError } from 'redis-semaphore';

type Release = () => Promise<unknown>;

interface Library {
  /** Makes one attempt. */
  acquire(names: string[]): Promise<Release>;
  /** The error that applications take for a busy lock. */
  Busy: new (
    ...args: never[]
  ) => Error;
}

const [library, side, idiom, form, port, seconds] = process.argv.slice(2);
const ttl = 1000 * Number(seconds);
const RESOURCES = 200;

const require = createRequire(import.meta.url); // The redlock packages export no usable types.
const lines = createInterface(process.stdin)[Symbol.asyncIterator]();
const client = new Redis({ host: '127.0.0.1', port: Number(port), maxRetriesPerRequest: 1 }).on('error', () => {});

class WorkFailed extends Error {}

async function work(): Promise<void> {
  console.log('working');
  if ((await lines.next()).value === 'throw') throw new WorkFailed();
}

function redlock5({ default: Redlock, ExecutionError }: typeof dropIn): Library {
  const redlock = new Redlock([client], { retryCount: 0 });
  return {
    Busy: ExecutionError,
    async acquire(names) {
      const lock = await redlock.acquire(names, ttl);
      return () => lock.release();
    },
  };
}

function redlock4(): Library {
  const Redlock = require('redlock4');
  const redlock = new Redlock([client], { retryCount: 0 });
  return {
    Busy: Redlock.LockError,
    async acquire(names) {
      const lock = await redlock.lock(names, ttl);
      return () => lock.unlock();
    },
  };
}

function semaphore(): Library {
  const refresh = form === 'renewed' ? {} : { refreshInterval: 0 };
  return {
    Busy: TimeoutError,
    async acquire([name]) {
      const mutex = new Mutex(client, name, { lockTimeout: ttl, acquireAttemptsLimit: 1, ...refresh });
      await mutex.acquire();
      return () => mutex.release();
    },
  };
}

function lockfence(): Library {
  const forms: Record<string, object> = { expiring: { renew: false }, marker: { holdAtLeast: ttl } };
  const locks = new Lockfence(client, { ttl, wait: 0, ...forms[form] });
  return {
    Busy: LockHeld,
    async acquire([name]) {
      const lock = await locks.acquire(name);
      return () => lock.release();
    },
  };
}

function chooseLibrary(): Library {
  if (library === 'redis-semaphore') return side === 'old' ? semaphore() : lockfence();
  if (side === 'new') return redlock5(dropIn);
  return library === 'redlock4' ? redlock4() : redlock5(require('redlock'));
}

/** What each idiom does once it has the lock. */
const idioms: Record<string, (release: Release, name: string) => Promise<unknown>> = {
  skip: (release) => work().finally(release),
  many: (release) => work().finally(release),
  forget: (release) => work().then(release),
  ignore: (release) => work().finally(() => release().catch(console.error)),
  delete: (_, name) => work().finally(() => client.del(name)),
  async marker(release) {
    if (side === 'new' && library === 'redis-semaphore') await release();
    await work();
  },
};

async function outcome(locks: Library, name: string): Promise<string> {
  const others = Array.from({ length: idiom === 'many' ? RESOURCES : 0 }, (_, index) => `${name}:${index}`);
  let release: Release | undefined;
  try {
    release = await locks.acquire([name, ...others]);
    await idioms[idiom](release, name);
    return 'ran';
  } catch (error) {
    if (!release && error instanceof locks.Busy) return 'skipped';
    return error instanceof WorkFailed ? 'work failed' : `raised ${error}`;
  }
}

const locks = chooseLibrary();
await client.ping();
console.log('ready');
for await (const name of lines) console.log(await outcome(locks, name));
client.disconnect();
