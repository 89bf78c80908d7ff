// Arguments that the types do not allow, but that programs in JavaScript pass: the driver's own rules apply.
import assert from 'node:assert/strict';
import { test } from 'node:test';
import { Lockfence } from 'lockfence';
import { ALL_DRIVERS, serve, timeoutOptions } from './helpers.js';

const AS_IOREDIS_STORES = [
  [null, ''],
  [undefined, ''],
  [true, 'true'],
  [5n, '5'],
  [1.5, '1.5'],
  [Buffer.from('bytes'), 'bytes'],
  [new URL('redis://a'), 'redis://a'],
];

for (const { name, single } of ALL_DRIVERS) {
  for (const [way, options] of Object.entries({ "the user's": {}, "the library's": timeoutOptions(60_000) })) {
    test(`${name}: lists and other values on ${way} connection`, async (t) => {
      const server = await serve(t);
      const redis = await single(t, server, options);
      await new Lockfence(redis).using('lock', async (lock) => {
        const withList = (tx) => tx.call('SADD', 'set', ['x', 'y']);
        await assert.rejects(lock.transaction(withList), TypeError);
        for (const list of [[], ['x'], ['x', 'NX']]) {
          await assert.rejects(lock.write('key', list, 'GET'), TypeError);
          await assert.rejects(lock.write(list, 'value'), TypeError);
          await assert.rejects(
            lock.transaction((tx) => tx.write(list, 'value')),
            TypeError,
          );
          await assert.rejects(
            lock.transaction((tx) => tx.write('key', list)),
            TypeError,
          );
        }
        assert.equal(await lock.write('key', 'NX', 'PX', 600_000), 'OK');
        assert.deepEqual([await redis.get('key'), (await server.run('PTTL key')) > 0], ['NX', true]);
        if (name.startsWith('node-redis')) {
          for (const value of [null, {}]) await assert.rejects(lock.write('key', value), TypeError);
          return;
        }
        assert.equal(await lock.call('SADD', 'set', ['x', 'y']), 2);
        const prefixed = await single(t, server, { ...options, keyPrefix: 'app:' });
        for (const [writer, key] of [
          [lock, 'key'],
          [await lock.fence(prefixed), 'app:key'],
        ]) {
          for (const [value, stored] of AS_IOREDIS_STORES) {
            await writer.write('key', value, ['EX', 600]);
            assert.equal(await redis.get(key), stored);
          }
        }
        assert.equal(await lock.call('DEL', ['key', 'app:key']), 2);
      });
    });
  }
}
