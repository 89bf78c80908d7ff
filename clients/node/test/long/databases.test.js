// The library's own connections use the database that the user's client has now.
import assert from 'node:assert/strict';
import { describe, test } from 'node:test';
import { Lockfence } from 'lockfence';
import { driverOf } from '../../dist/transport/clients.js';
import { ALL_DRIVERS, host, serve, timeoutOptions } from '../helpers.js';

const MINUTE = 60_000;

/** Writes under a lock, and checks that both are in this database. */
async function assertUses(server, redis, database) {
  await server.run('FLUSHALL');
  await new Lockfence(redis).using('lock', async (lock) => {
    await lock.write('key', 'value');
    const used = String(await server.run('INFO keyspace')).match(/^db\d+:keys=\d+/gm);
    assert.deepEqual(used, [`db${database}:keys=2`]);
  });
}

const withSocketTimeout = ({ port }) => ({ socketTimeout: MINUTE, socket: { host, port, socketTimeout: MINUTE } });

describe('databases', { concurrency: 4 }, () => {
  for (const { name, single } of ALL_DRIVERS) {
    const isIoredis = name.startsWith('ioredis');

    for (const [timeout, optionsFor] of Object.entries({
      socket: withSocketTimeout,
      command: () => timeoutOptions(MINUTE),
    })) {
      test(`${name}: locks and writes follow SELECT with a ${timeout} timeout`, async (t) => {
        const server = await serve(t);
        const redis = await single(t, server, optionsFor(server));
        const ways = [
          (database) => redis.select(database),
          (database) => redis.select(database),
          (database) => void redis.select(database),
          (database) => redis.multi().select(database).exec(),
          (database) => (isIoredis ? redis.call('select', database) : redis.sendCommand(['select', `${database}`])),
        ];
        for (const [index, select] of ways.entries()) {
          await select(index + 1);
          await assertUses(server, redis, index + 1);
        }
        await assert.rejects(redis.select(99), /out of range/);
        const unchanged = assertUses(server, redis, ways.length);
        // ioredis 5 keeps the number that was refused.
        await (name === 'ioredis-5' && timeout === 'socket' ? assert.rejects(unchanged, /out of range/) : unchanged);
      });
    }

    test(`${name}: a user without CLIENT INFO has selected before the first lock`, async (t) => {
      const server = await serve(t);
      await server.run('ACL SETUSER default -client');
      const redis = await single(t, server, withSocketTimeout(server));
      await redis.select(6);
      await assertUses(server, redis, 6);
    });

    if (!isIoredis) continue;
    test(`${name}: a client that is connecting keeps its choice`, async (t) => {
      const server = await serve(t);
      const redis = await single(t, server, withSocketTimeout(server));
      await redis.select(6);
      const assertCopyUses = async (database) => {
        const copy = driverOf(redis).connect('key');
        t.after(() => copy.close());
        assert.match(await copy.send(['CLIENT', 'INFO']), new RegExp(` db=${database} `));
      };
      redis.disconnect(true);
      await new Promise((done) => redis.once('connecting', done));
      const restored = assertCopyUses(6);
      await Promise.all([restored, redis.select(7), assertCopyUses(7)]);
      // ioredis 5 follows up with a SELECT of its own, whose rejection nobody could handle if the server stopped first.
      await redis.ping();
    });
  }
});
