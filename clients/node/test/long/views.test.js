// oldest.test.js runs the same cases with the oldest node-redis.
import { test } from 'node:test';
import { testAborts } from '../aborts.js';
import { nodeRedis } from '../helpers.js';
import { testViews } from '../views.js';

test('a view for each request', (t) => testViews(t, nodeRedis));
test('abort signals', (t) => testAborts(t, nodeRedis));
