// A counter from 2^53 on is exact or an error, and never rounded.
import assert from 'node:assert/strict';
import { test } from 'node:test';
import { Lockfence, PartlyApplied } from 'lockfence';
import { RESP_TYPES } from 'redis';
import { ALL_DRIVERS, serve } from './helpers.js';

const typeMapping = { [RESP_TYPES.NUMBER]: String };

test('node-redis 5 ignores the type mapping of a view in a raw command, but not that of its client', async (t) => {
  const { single } = ALL_DRIVERS.find(({ name }) => name === 'node-redis-5');
  const server = await serve(t);
  const count = (redis) => new Lockfence(redis).using('a', (lock) => lock.call('INCR', 'count'));
  await server.run('SET count 9007199254740994');
  await assert.rejects(count((await single(t, server)).withTypeMapping(typeMapping)), PartlyApplied);
  assert.equal(await count(await single(t, server, { commandOptions: { typeMapping } })), '9007199254740996');
});
