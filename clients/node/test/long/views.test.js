// oldest.js runs the same cases with the oldest node-redis.
import { test } from 'node:test';
import { assertClosesInOutage, testAborts } from '../aborts.js';
import { nodeRedis } from '../helpers.js';
import { testViews } from '../views.js';

test('a view for each request', (t) => testViews(t, nodeRedis));
test('abort signals', (t) => testAborts(t, nodeRedis));
// Not with node-redis 5.0.0, whose pool makes an unhandled rejection of each command that fails.
test('the pool of an aborted view still closes in an outage', (t) => assertClosesInOutage(t, nodeRedis.pool));
