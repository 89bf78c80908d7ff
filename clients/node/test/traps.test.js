// The traps of a lock that is written by hand, one test each.
import assert from 'node:assert/strict';
import { spawn, spawnSync } from 'node:child_process';
import { getEventListeners } from 'node:events';
import { readFileSync } from 'node:fs';
import { after, before, test } from 'node:test';
import { setTimeout as sleep } from 'node:timers/promises';
import { Redis } from 'ioredis';
import { createClient, createClientPool } from 'redis';
import { Fenced, LockHeld, Lockfence, LockLost } from 'lockfence';
import { until } from './helpers.js';
import { startServer } from './servers.js';

let server;
before(async () => (server = await startServer()));
after(() => server.stop());

/** A client that is closed after the test. */
async function connect(t, options = {}, create = createClient) {
  const redis = create({ url: server.url, ...options });
  redis.on('error', () => {});
  t.after(() => redis.isOpen && redis.destroy());
  return redis.connect();
}

function connectIoredis(t, options = {}) {
  const redis = new Redis({ port: server.port, ...options });
  redis.on('error', () => {});
  t.after(() => redis.disconnect());
  return redis;
}

/** LOCK.INFO as an object. */
async function info(lock) {
  const words = (await server.run(`LOCK.INFO ${lock} FULL`)) ?? [];
  const object = (list) => Object.fromEntries(list.flatMap((word, i) => (i % 2 ? [] : [[word, list[i + 1]]])));
  const { 'waiter-list': waiters = [], ...rest } = Array.isArray(words) ? object(words) : words;
  return { ...rest, waiters: waiters.map((waiter) => (Array.isArray(waiter) ? object(waiter) : waiter)) };
}

/** Sleeps in steps. A stall of this process or of the shared server uses up only one of them. */
async function runFor(ms) {
  for (let slept = 0; slept < ms; slept += 50) await Promise.all([sleep(50), server.run('PING')]);
}

test('a waiting request does not block the client, whose timeouts do not reach it', async (t) => {
  const ms = 1500;
  const clients = {
    'node-redis': await connect(t, {
      commandOptions: { timeout: ms },
      socket: { socketTimeout: ms },
      pingInterval: 100,
    }),
    ioredis: connectIoredis(t, { commandTimeout: ms, socketTimeout: ms }),
  };
  const waits = Object.entries(clients).map(async ([name, redis]) => {
    await server.run(`LOCK.ACQUIRE ${name} holder 30000`);
    const waiting = new Lockfence(redis).acquire(name);
    await until(async () => (await info(name)).waiters[0]?.['waited-ms'] > 2 * ms);
    assert.equal(await redis.get('nothing'), null);
    await server.run(`LOCK.RELEASE ${name} holder`);
    await (await waiting).release();
  });
  await Promise.all(waits);
});

test('a lost reply: the same owner asks again, and has the lock', async (t) => {
  const redis = connectIoredis(t);
  let lost = 0;
  const call = async (...command) => {
    const reply = await Redis.prototype.call.apply(redis, command);
    if (command[0] === 'LOCK.ACQUIRE' && lost++ === 0) throw new Error('Connection is closed.');
    return reply;
  };
  const lock = await new Lockfence(Object.assign(redis, { call })).acquire('lost-reply');
  assert.equal((await info('lost-reply')).grants, 1);
  await lock.release();
});

test('after a wait the lease is whole, however late the reply is read', async (t) => {
  await server.run('LOCK.ACQUIRE late holder 30000');
  const waiting = new Lockfence(await connect(t)).acquire('late', { ttl: 2000 });
  await until(async () => (await info('late')).waiters.length === 1);
  // The lock is granted while this process is frozen.
  spawnSync('sh', ['-c', `redis-cli -p ${server.port} LOCK.RELEASE late holder; sleep 1`]);
  const thawed = performance.now();
  const lock = await waiting;
  const left = (await info('late'))['ttl-ms'];
  assert(performance.now() + left > thawed + 1900);
  await lock.release();
});

test('the lease ends on time, although the server does not answer and the client has no timeout', async (t) => {
  const other = await startServer();
  t.after(() => other.stop());
  const { signal } = await new Lockfence(connectIoredis(t, { port: other.port })).acquire('silent', { ttl: 1000 });
  other.freeze();
  await runFor(1200);
  assert(signal.reason instanceof LockLost);
});

test('the waiting ends on time, although the server hangs', async (t) => {
  const other = await startServer();
  t.after(() => other.stop());
  const clients = [await connect(t, { url: other.url }), connectIoredis(t, { port: other.port })];
  await other.run('LOCK.ACQUIRE hanging holder 30000');
  const start = performance.now();
  const waiting = clients.map((redis) => new Lockfence(redis).acquire('hanging', { wait: 2000 }));
  await until(async () => (await other.run('LOCK.INFO hanging')).waiters === 2);
  other.freeze();
  await Promise.allSettled(waiting);
  assert(performance.now() - start < 8000);
});

/** Whether TCP probes the connection between two ports within 5 s. Linux lists the timers, in 1/100 s. */
function isProbed(...ports) {
  const [from, to] = ports.map((port) => `:${port.toString(16).toUpperCase().padStart(4, '0')}`);
  const connections = readFileSync('/proc/net/tcp', 'utf8').trim().split('\n');
  const words = connections.map((line) => line.trim().split(/\s+/));
  // The table skips lines while other connections come and go.
  const found = words.find(([, local, remote]) => local.endsWith(from) && remote.endsWith(to));
  const [kind, left] = found?.[5].split(':') ?? [];
  return kind === '02' && parseInt(left, 16) <= 500;
}

const onLinux = { skip: process.platform !== 'linux' };
test('TCP probes a connection that waits, although the client has turned this off', onLinux, async (t) => {
  await server.run('LOCK.ACQUIRE probed holder 30000');
  for (const redis of [await connect(t, { socket: { keepAlive: false } }), connectIoredis(t, { keepAlive: 0 })]) {
    const cancelled = new AbortController();
    const waiting = new Lockfence(redis).acquire('probed', { signal: cancelled.signal });
    await until(async () => {
      const blocked = /:(\d+) laddr=.* flags=b /.exec(await server.run('CLIENT LIST'));
      return blocked && isProbed(Number(blocked[1]), server.port);
    });
    cancelled.abort();
    await assert.rejects(waiting);
    await until(async () => (await info('probed')).waiters.length === 0);
  }
});

test('the server restarts without its data: the holder learns that the lock is lost, and the next client gets it', async (t) => {
  let other = await startServer();
  t.after(() => other.stop());
  for (const redis of [await connect(t, { url: other.url }), connectIoredis(t, { port: other.port })]) {
    const locks = new Lockfence(redis);
    const lock = await locks.acquire('restarted');
    const next = locks.acquire('restarted');
    await until(async () => (await other.run('LOCK.INFO restarted')).waiters > 0);
    await other.stop();
    other = await startServer({ port: other.port });
    assert((await next).token > lock.token);
    await assert.rejects(lock.release(), LockLost);
    await (await next).release();
  }
});

test('a lock that is broken is known within a second', async (t) => {
  const locks = new Lockfence(await connect(t));
  const work = locks.using('broken', {}, async ({ signal }) => {
    await server.run('LOCK.BREAK broken');
    await runFor(1000);
    assert(signal.aborted);
    return 'done, but too late';
  });
  await assert.rejects(work, LockLost);
});

test('a lock whose key is overwritten with other data is lost', async (t) => {
  const lock = await new Lockfence(await connect(t)).acquire('overwritten', { ttl: 600_000 });
  await server.run('SET overwritten data');
  await assert.rejects(lock.check(), Fenced);
  await until(() => lock.signal.aborted);
  await assert.rejects(lock.release(), LockLost);
});

test('the event loop stalls for longer than the lease: the next line knows that the lock is lost', async (t) => {
  const redis = await connect(t);
  const lock = await new Lockfence(redis).acquire('paused', { ttl: 300 });
  spawnSync('sh', ['-c', `sleep 0.4; redis-cli -p ${server.port} LOCK.ACQUIRE paused another 30000`]);
  assert(lock.signal.aborted);
  await assert.rejects(lock.write('data', 'late'), Fenced);
  assert.equal(await redis.get('data'), null);
  await assert.rejects(lock.release(), LockLost);
});

test('a key prefix of the client holds for locks and data', async (t) => {
  for (const redis of [await connect(t, { keyPrefix: 'a:' }), connectIoredis(t, { keyPrefix: 'b:' })]) {
    const lock = await new Lockfence(redis).acquire('prefixed');
    await lock.write('state', 'new');
    assert.equal(await redis.get('state'), 'new');
    assert.equal(await redis.exists('prefixed'), 1);
    await assert.rejects(lock.call('HSET', 'hash', 'field', 1), /keyPrefix/);
    await lock.release();
  }
});

test('a pool of one connection serves fifty that wait', async (t) => {
  const locks = new Lockfence(await connect(t, {}, (options) => createClientPool(options, { minimum: 1, maximum: 1 })));
  const lock = await locks.acquire('popular');
  let served = 0;
  const waiting = Array.from({ length: 50 }, () => locks.using('popular', {}, async () => served++));
  await until(async () => (await info('popular')).waiters.length === 1); // the others wait in this process
  await lock.release();
  await Promise.all(waiting);
  assert.equal(served, 50);
});

test('a client that returns numbers as strings', async (t) => {
  const lock = await new Lockfence(connectIoredis(t, { stringNumbers: true })).acquire('strings');
  assert.equal(typeof lock.token, 'number');
  await sleep(1100); // a renewal
  assert(!lock.signal.aborted);
  await lock.release();
});

test('a process that dies leaves the queue at once, and its lock is free when the lease expires', async (t) => {
  const program = `
    import { createClient } from 'redis';
    import { Lockfence } from 'lockfence';
    const locks = new Lockfence(await createClient({ url: '${server.url}' }).connect());
    await locks.acquire('held-by-the-dead', { ttl: 1000 });
    await locks.acquire('waited-for', { ttl: 30000 });`;
  await server.run('LOCK.ACQUIRE waited-for holder 30000');
  const child = spawn(process.execPath, ['--input-type=module', '-e', program], {
    cwd: import.meta.dirname,
    stdio: 'inherit',
  });
  t.after(() => child.kill('SIGKILL'));
  await until(async () => (await info('waited-for')).waiters.length === 1);
  child.kill('SIGKILL');
  await until(async () => (await info('waited-for')).waiters.length === 0);
  const locks = new Lockfence(await connect(t));
  await (await locks.acquire('held-by-the-dead', { wait: 5000 })).release();
});

test('a lock that is not released does not keep the process alive', async () => {
  const program = `
    import { createClient } from 'redis';
    import { Lockfence } from 'lockfence';
    const redis = await createClient({ url: '${server.url}' }).connect();
    await new Lockfence(redis).acquire('forgotten', { ttl: 600_000 });
    redis.destroy();`;
  const { status, stderr } = spawnSync(process.execPath, ['--input-type=module', '-e', program], {
    cwd: import.meta.dirname,
    timeout: 60_000,
    encoding: 'utf8',
  });
  assert.equal(status, 0, stderr);
});

test('cancelled at any moment, an attempt leaves nothing behind', async (t) => {
  for (const open of [connect, connectIoredis]) {
    const locks = new Lockfence(await open(t));
    const connections = async () => (await server.run('CLIENT LIST')).trim().split('\n').length;
    await locks.using('cancelled', {}, async () => {});
    const before = await connections();
    for (let i = 0; i < 200; i++) {
      const holder = await locks.acquire('cancelled', { wait: 5000 });
      const cancelled = new AbortController();
      const reason = new Error('cancelled');
      const waiting = locks.acquire('cancelled', { signal: cancelled.signal });
      setTimeout(() => cancelled.abort(reason), i / 20);
      if (i % 2) setTimeout(() => holder.release(), i / 20);
      await waiting.then(
        (lock) => lock.release(),
        (error) => assert.equal(error, reason),
      );
      await holder.release();
    }
    await until(async () => (await info('cancelled')).state === 'free');
    await until(async () => (await connections()) <= before);
  }
});

test('wait limits the time: 0 does not wait, and the default is no limit', async (t) => {
  const locks = new Lockfence(await connect(t));
  const lock = await locks.acquire('patience');
  assert.match((await info('patience')).owner, new RegExp(`:${process.pid}/[0-9a-f]{32}$`));
  await assert.rejects(locks.acquire('patience', { wait: 0 }), LockHeld);
  await assert.rejects(locks.acquire('patience', { wait: 50 }), LockHeld);
  const waiting = locks.acquire('patience');
  await until(async () => (await info('patience')).waiters[0]?.['waited-ms'] > 1200);
  await lock.release();
  await (await waiting).release();
});

test('many waits share a signal: no warning, and nothing stays on it', async (t) => {
  const warnings = [];
  const record = (warning) => warnings.push(warning);
  process.on('warning', record);
  t.after(() => process.off('warning', record));
  const locks = new Lockfence(await connect(t));
  const lock = await locks.acquire('busy');
  const { signal } = new AbortController();
  const waits = Array.from({ length: 12 }, () => locks.using('busy', { signal }, () => {}));
  await until(() => getEventListeners(signal, 'abort').length === 1);
  await lock.release();
  await Promise.all(waits);
  assert.equal(getEventListeners(signal, 'abort').length, 0);
  assert.deepEqual(warnings, []);
});

test('wrong arguments are refused before anything is sent', async (t) => {
  const locks = new Lockfence(await connect(t));
  for (const [name, options] of [[undefined, {}], ['lock', { wait: '2000' }], ['lock', { ttl: '2000' }]])
    await assert.rejects(locks.acquire(name, options), TypeError);
});

test('what waiting does not mend is thrown at once, and says what is wrong', async (t) => {
  const redis = await connect(t);
  await redis.set('no-lock', 1);
  await assert.rejects(new Lockfence(redis).acquire('no-lock'), /WRONGTYPE/);
  const closed = await connect(t);
  closed.destroy();
  await assert.rejects(new Lockfence(closed).acquire('closed'), /closed/);
});
