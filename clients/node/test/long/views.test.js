// oldest.js runs the same cases with the oldest node-redis.
import { rmSync } from 'node:fs';
import { join } from 'node:path';
import { test } from 'node:test';
import { createClientPool } from 'redis';
import { assertClosesInOutage, testAborts } from '../aborts.js';
import { defer, nodeRedis, scratch } from '../helpers.js';
import { testViews } from '../views.js';

test('a view for each request', (t) => testViews(t, nodeRedis));
test('abort signals', (t) => testAborts(t, nodeRedis));
// Not with node-redis 5.0.0, whose pool makes an unhandled rejection of each command that fails.
test('the pool of an aborted view still closes in an outage', (t) => assertClosesInOutage(t, nodeRedis.pool));

test('so does a pool whose Unix socket is gone', (t) => {
  const path = join(scratch(t), 'socket');
  const pool = createClientPool({ socket: { path } }).on('error', () => {});
  defer(t, () => pool.destroy());
  // A server that is killed leaves the file, which then refuses connections.
  pool.once('error', () => rmSync(path));
  return assertClosesInOutage(t, () => pool.connect(), [`unixsocket ${path}`]);
});
