// The library resets a connection in the same turn of the event loop in which the server has closed it.
import assert from 'node:assert/strict';
import { execFileSync } from 'node:child_process';
import { Socket } from 'node:net';
import { test } from 'node:test';
import { Lockfence } from 'lockfence';
import { driverOf } from '../../dist/transport/clients.js';
import { ALL_DRIVERS, certificate, host, SYNC_FROM_DISK, serve, startProxy, stat, until } from '../helpers.js';
import { freePort } from '../servers.js';

const IOREDIS = ALL_DRIVERS.filter(({ name }) => name.startsWith('ioredis'));

/** Blocks the event loop, so that clients notice it together with what happens next. */
function disconnectAll({ port }) {
  execFileSync('redis-cli', ['-h', host, '-p', port, 'CLIENT', 'KILL', 'TYPE', 'normal']);
}

/** Closes a waiting connection of the library as the server does so. Returns the errors of all sockets. */
async function closeAtBothEnds(t, server, redis) {
  const connection = driverOf(redis).connect('key');
  const id = await connection.send(['CLIENT', 'ID']);
  const waiting = assert.rejects(connection.send(['BLPOP', 'key', 0]));
  await until(() => stat(server, 'blocked_clients'));
  const errors = [];
  const { emit } = Socket.prototype;
  t.mock.method(Socket.prototype, 'emit', function (event, ...args) {
    if (event === 'end') queueMicrotask(() => connection.close());
    if (event === 'error') errors.push(args[0].message);
    return emit.call(this, event, ...args);
  });
  await server.run(`CLIENT KILL ID ${id}`);
  await until(() => connection.isClosed());
  if (errors.length === 0) await waiting;
  return errors;
}

for (const driver of ALL_DRIVERS) {
  test(`${driver.name}: an own connection closes`, async (t) => {
    const server = await serve(t);
    assert.deepEqual(await closeAtBothEnds(t, server, await driver.single(t, server)), []);
  });
}

for (const driver of IOREDIS) {
  // node-redis hides its TLS socket: see DRIVERS.md.
  test(`${driver.name}: an own connection with TLS closes`, async (t) => {
    const { tls, files } = certificate(t);
    const port = await freePort();
    const server = await serve(t, { lines: [...files, `tls-port ${port}`] });
    const redis = await driver.single(t, { port }, { tls });
    assert.deepEqual(await closeAtBothEnds(t, server, redis), []);
  });

  test(`${driver.name}: the client moves if the old primary disconnects it as a sentinel names the new one`, async (t) => {
    const primary = await serve(t, { lines: [SYNC_FROM_DISK] });
    const replica = await serve(t, { lines: [`replicaof ${host} ${primary.port}`] });
    // Without a second replica, the new primary would pause.
    await serve(t, { lines: [`replicaof ${host} ${primary.port}`, 'replica-priority 0'] });
    await until(async () => (await primary.run('INFO replication')).match(/state=online/g)?.length === 2);
    const sentinel = await serve(t, { isSentinel: true, lines: [`sentinel monitor main ${host} ${primary.port} 1`] });
    const proxy = await startProxy(t, sentinel);
    const redis = await driver.sentinel(t, [proxy]);
    await until(async () => /replica_wait_state:ok/.test(await primary.run('INFO lockfence')));
    const lock = await new Lockfence(redis).acquire('a', { ttl: 600_000 });
    await until(() => replica.run('EXISTS a'));

    proxy.beforeReply = (bytes) => {
      if (!String(bytes).endsWith(`${replica.port}\r\n`)) return;
      proxy.beforeReply = undefined;
      disconnectAll(primary);
    };
    await until(() => sentinel.run('SENTINEL FAILOVER main').catch(() => false));

    // An earlier write would fail, and so close the socket.
    await until(() => redis.status === 'ready' && redis.stream.remotePort === replica.port);
    await until(async () => /replica_wait_state:ok/.test(await replica.run('INFO lockfence')));
    await lock.write('data', 'new');
    assert.equal(await replica.run('GET data'), 'new');
    await lock.release();
  });
}
