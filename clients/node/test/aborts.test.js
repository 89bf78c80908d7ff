// long/views.test.js runs the cases for each kind of client.
import { test } from 'node:test';
import { testAborts } from './aborts.js';
import { nodeRedis } from './helpers.js';

test('abort signals', (t) => testAborts(t, nodeRedis, ['of a client', "with redlock's keys"]));
