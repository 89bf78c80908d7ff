// A fenced write works wherever the driver's own command works. oldest.js does the same for older drivers.
import assert from 'node:assert/strict';
import { describe, test } from 'node:test';
import * as ioredis from 'ioredis';
import * as nodeRedis from 'redis';
import { allPairs, assertParity } from '../parity.js';

test('the rows cover all pairs that are possible', () => {
  const rows = allPairs({ a: [0, 1], b: [0, 1], c: [0, 1, 2] }, ({ a, b }) => a + b < 2);
  const distinct = (one, other) => new Set(rows.map((row) => `${row[one]},${row[other]}`)).size;
  assert.deepEqual([distinct('a', 'b'), distinct('a', 'c'), distinct('b', 'c')], [3, 6, 6]);
  assert(rows.length < 9);
});

describe('all pairs of options', { concurrency: true }, () => {
  test('ioredis', (t) => assertParity(t, 'ioredis', ioredis, 6));
  test('node-redis', (t) => assertParity(t, 'node-redis', nodeRedis, 6));
});
