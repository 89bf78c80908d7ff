// What the library does for a request runs in that request's async context, where tracers look for the current span.
import assert from 'node:assert/strict';
import { AsyncLocalStorage } from 'node:async_hooks';
import { once } from 'node:events';
import { test } from 'node:test';
import { Redis } from 'ioredis';
import { Lockfence } from 'lockfence';
import { ioredis, serve, startReplicated, times, until } from './helpers.js';

const requests = new AsyncLocalStorage();

/** Patches the class, as a tracer does. Lists the commands that name a holder, with the request that has sent each. */
function trace(t) {
  const spans = [];
  const { sendCommand } = Redis.prototype;
  t.mock.method(Redis.prototype, 'sendCommand', function (command, ...rest) {
    const holder = /^(request \d+)\//.exec(command.args[1])?.[1];
    if (holder) spans.push({ name: command.name, holder, request: requests.getStore() });
    return sendCommand.call(this, command, ...rest);
  });
  const has = (name, holder) => spans.some((span) => span.name === name && span.holder === holder);
  return { has, foreign: () => spans.filter(({ holder, request }) => holder !== request) };
}

const asRequest = (number, work) => requests.run(`request ${number}`, work, `request ${number}`);

test('renewals, loss listeners, queued and cancelled waiters keep their own context', async (t) => {
  const server = await serve(t);
  const { has, foreign } = trace(t);
  const locks = new Lockfence(await ioredis.single(t, server), { ttl: 6000 });
  const [first, second] = await times(2, (at) => asRequest(at, (holder) => locks.acquire(`lock ${at}`, { holder })));
  const cancel = new AbortController();
  const wait = (signal) => (holder) => locks.using('lock 0', { holder, signal }, () => requests.getStore());
  const waits = Promise.allSettled([asRequest(2, wait(cancel.signal)), asRequest(3, wait()), asRequest(4, wait())]);
  let listenersRequest;
  second.signal.addEventListener('abort', () => {
    listenersRequest = requests.getStore();
  });
  await until(() => has('LOCK.EXTEND', 'request 1'));
  cancel.abort();
  await asRequest(0, () => first.release());
  assert.deepEqual(
    (await waits).map(({ value }) => value),
    [undefined, 'request 3', 'request 4'],
  );
  await Promise.all([once(second.signal, 'abort'), server.run('FLUSHALL')]);
  assert.deepEqual([foreign(), listenersRequest], [[], 'request 1']);
});

test('requests that wait for a confirmation, or for a batch of renewals, keep their own context', async (t) => {
  const { primary } = await startReplicated(t);
  const { has, foreign } = trace(t);
  const locks = new Lockfence(await ioredis.single(t, primary), { minReplicas: 1 });
  await times(30, (at) => asRequest(at, (holder) => locks.using(holder, { holder }, () => {})));
  assert(has('LOCK.EXTEND', 'request 29'));
  assert.deepEqual(foreign(), []);
});
