// oldest.js runs the same cases with the oldest node-redis.
import assert from 'node:assert/strict';
import { rmSync } from 'node:fs';
import { join } from 'node:path';
import { test } from 'node:test';
import { Lockfence } from 'lockfence';
import { createClientPool } from 'redis';
import { assertClosesInOutage, testAborts } from '../aborts.js';
import { defer, nodeRedis, scratch, serve, startProxy, until } from '../helpers.js';
import { testViews } from '../views.js';

test('a view for each request', (t) => testViews(t, nodeRedis));
test('abort signals', (t) => testAborts(t, nodeRedis));
test('the pool of an aborted view still closes in an outage', (t) => assertClosesInOutage(t, nodeRedis.pool));

test('so does a pool whose Unix socket is gone', (t) => {
  const path = join(scratch(t), 'socket');
  const pool = createClientPool({ socket: { path } }).on('error', () => {});
  defer(t, () => pool.destroy());
  // A server that is killed leaves the file, which then refuses connections.
  pool.once('error', () => rmSync(path));
  return assertClosesInOutage(t, () => pool.connect(), [`unixsocket ${path}`]);
});

for (const shrinks of [false, true]) {
  const which = shrinks ? 'a pool that has closed its first member' : 'a pool';
  test(`an aborted view of ${which} releases its lock, although new connections fail`, async (t) => {
    const server = await serve(t);
    const proxy = await startProxy(t, server);
    const pool = await nodeRedis.pool(t, proxy, { cleanupDelay: 1 });
    const first = await pool.execute((member) => member);
    const request = new AbortController();
    const lock = await new Lockfence(pool.withAbortSignal(request.signal)).acquire('job', { ttl: 600_000 });
    if (shrinks) {
      // The pool closes the member that it gets back first.
      let returnSecond;
      await pool.execute(() => {
        void pool.execute(() => new Promise((resolve) => (returnSecond = resolve)));
        return until(() => returnSecond);
      });
      await until(() => !first.isOpen);
      returnSecond();
      await until(() => pool.idleClients === 1);
    }
    assert.equal(first.isOpen, !shrinks);
    proxy.refuse();
    const member = String(await pool.clientId());
    for (const [, id] of (await server.run('CLIENT LIST')).matchAll(/^id=(\d+)/gm))
      if (id !== member) await server.run(`CLIENT KILL ID ${id}`);
    request.abort();
    await lock.release();
    await until(async () => (await server.run('LOCK.INFO job'))?.state !== 'held', 10_000);
  });
}
