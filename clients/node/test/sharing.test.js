// The views of a node-redis client share one transport. The options of one view must not reach the requests of another.
import assert from 'node:assert/strict';
import { getEventListeners } from 'node:events';
import { test } from 'node:test';
import { Lockfence } from 'lockfence';
import { RESP_TYPES } from 'redis';
import { driverOf } from '../dist/transport/clients.js';
import { ignore } from '../dist/transport/driver.js';
import { optionsOf } from '../dist/transport/node-redis/signals.js';
import { Receipts } from '../dist/transport/receipts.js';
import { Call } from '../dist/transport/router.js';
import { Transport } from '../dist/transport/transport.js';
import { nodeRedis, serve, socketTimeoutOptions, startProxy, startReplicated, stat, times, until } from './helpers.js';

const LONG = { ttl: 600_000 };
const ABORTED = new Error('The command was aborted');
const ACQUIRE = ['LOCK.ACQUIRE', 'lock', 'owner', 1000];
const WRITE = ['FENCE.WRITE', 'lock', 7, 'key', 'value'];

const viewOf = (redis) => redis.withAbortSignal(new AbortController().signal);

test("a pool's views share round trips to the replicas, and their connections", async (t) => {
  const { primary } = await startReplicated(t);
  const proxy = await startProxy(t, primary);
  const pool = await nodeRedis.pool(t, proxy, { maximum: 1, acquireTimeout: 0 });
  let deferred = 0;
  proxy.before = (bytes) => (deferred += String(bytes).split('DEFER').length - 1);
  const before = await stat(primary, 'total_connections_received');
  await times(100, (number) => new Lockfence(viewOf(pool), LONG).acquire(`lock ${number}`));
  assert(deferred > 0);
  // Two, unless a stall makes the library replace one.
  assert((await stat(primary, 'total_connections_received')) - before < 8);
});

test('with a socketTimeout, each view keeps its timeout and its types of replies', async (t) => {
  const proxy = await startProxy(t, await serve(t));
  const redis = await nodeRedis.single(t, proxy, socketTimeoutOptions(proxy, LONG.ttl));
  const views = [
    redis,
    redis.withTypeMapping({ [RESP_TYPES.BLOB_STRING]: Buffer }),
    redis.withCommandOptions({ timeout: 200, rejectInFlight: true }),
  ];
  const [plain, binary, hasty] = await times(3, (at) => new Lockfence(views[at], LONG).acquire(`lock ${at}`));
  await plain.write('key', 'value');

  const held = [];
  proxy.before = (bytes) => /FENCE.CALL/.test(bytes) && new Promise((pass) => held.push(pass));
  const replies = Promise.all([plain.call('GET', 'key'), binary.call('GET', 'key')]);
  await assert.rejects(hasty.call('GET', 'key'), /timed out/);
  proxy.before = ignore;
  for (const pass of held) pass();
  assert.deepEqual(await replies, ['value', Buffer.from('value')]);
});

test("the shared transport leaves the program's listeners on the client", async (t) => {
  const redis = await nodeRedis.single(t, await serve(t));
  const unlisten = driverOf(driverOf(redis).origin).onClose(ignore);
  unlisten();
  assert.equal(redis._self.listenerCount('error'), 1);
});

/** The way to a server whose requests stay open until the test answers them. */
function scripted(t, traits) {
  const sent = [];
  const send = (words) => new Promise((resolve, reject) => sent.push({ words, resolve, reject }));
  const client = {
    ...traits,
    hasHook: () => false,
    isClosed: () => false,
    route: () => 'primary',
    send: (_, words) => send(words),
    connect: () => ({ send: (words) => (words[0] === 'PING' ? 'PONG' : send(words)), isClosed: ignore, close: ignore }),
  };
  const { router, deferral } = Transport.of(client).primaryOf('lock');
  const request = (view, kind, words) =>
    new Promise((resolve, reject) =>
      deferral.send(new Call(view, kind, 'lock', words, undefined, resolve, reject), true),
    );
  t.after(() => sent.map(({ resolve }) => resolve('OK')));
  return { client, sent, router, request };
}

test("a view's aborted write is no sign of a silent connection", async (t) => {
  const { client, router, request } = scripted(t);
  for (const error of [ABORTED, new Error('Command aborted while waiting for a reply; it may have been executed')]) {
    await assert.rejects(request({ ...client, send: () => Promise.reject(error) }, 'write', WRITE), /aborted/);
    assert.equal(router.isDelayed, false);
  }
});

test("a view's write times out, although an earlier one of another view waits for its confirmation", async (t) => {
  const { client, sent, request } = scripted(t);
  const granted = request(client, 'ask', ACQUIRE);
  sent.pop().resolve({ granted: 1, token: 7, defer: 1 });
  await granted;
  await times(8, () => void request(client, 'write', WRITE).catch(ignore));
  let hasEnded = false;
  request(client, 'write', WRITE)
    .catch(ignore)
    .then(() => (hasEnded = true));
  const timedOut = request({ ...client, timeout: 20 }, 'write', WRITE);
  for (const { resolve } of sent.splice(-2)) resolve(['receipt', 'OK']);
  await assert.rejects(timedOut, ({ cause }) => cause.message === 'Command timed out');
  assert.equal(hasEnded, false);
});

for (const traits of [{ isPool: true }, { hasSocketTimeout: true }]) {
  test(`with ${Object.keys(traits)}, only one view's replies are held on the connection that all share`, async (t) => {
    const { client, sent, request } = scripted(t, traits);
    const granted = request(client, 'ask', ACQUIRE);
    await until(() => sent.length > 0);
    sent.pop().resolve({ granted: 1, token: 7, defer: 1 });
    await granted;
    const [first, second] = [{ ...client }, { ...client }];
    for (const view of [first, first, second, second]) request(view, 'ask', ACQUIRE).catch(ignore);
    assert.deepEqual(
      sent.map(({ words }) => words.includes('DEFER')),
      [false, false, true, true],
    );
  });
}

/** Confirms one write of each view together. A view's `answer` is that of the requests that go through it. */
async function confirmTogether(...views) {
  const receipts = new Receipts({ route: ignore, isClosed: () => false }, (view) => view.answer());
  const results = await Promise.allSettled(views.map((view) => receipts.confirm('lock', 'r1', true, undefined, view)));
  return results.map(({ status }) => status);
}

test("a shared confirmation outlasts one view's signal and timeout", async () => {
  const patient = { answer: async () => 'OK' };
  const aborted = { answer: () => Promise.reject(ABORTED) };
  const hasty = { timeout: LONG.ttl, answer: () => Promise.reject(new Error('Command timed out')) };
  assert.deepEqual(await confirmTogether(patient, aborted), ['fulfilled', 'rejected']);
  assert.deepEqual(await confirmTogether(patient, hasty), ['fulfilled', 'fulfilled']);
});

test("a view's signal takes a lock's request out of the queue only if the client is offline by then", () => {
  for (const isReady of [true, false]) {
    const [client, request] = [{ isReady: true }, new AbortController()];
    const { abortSignal } = optionsOf({ kind: 'release' }, { abortSignal: request.signal }, client);
    let isWithdrawn = false;
    abortSignal.addEventListener('abort', () => (isWithdrawn = true));
    client.isReady = isReady;
    request.abort();
    assert.deepEqual([isWithdrawn, abortSignal.aborted], [!isReady, !isReady]);
    abortSignal.removeEventListener('abort');
    assert.deepEqual(getEventListeners(request.signal, 'abort'), []);
  }
});
