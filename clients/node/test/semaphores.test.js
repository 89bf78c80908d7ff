// A semaphore's waiters ask together if there is room, and keep their slots only in order.
import assert from 'node:assert/strict';
import { after, before, test } from 'node:test';
import { Lockfence } from 'lockfence';
import { DRIVERS, defer, ioredis, until, waitersAt } from './helpers.js';
import { startRelay } from './relay.js';
import { startServer } from './servers.js';

let server;
before(async () => (server = await startServer()));
after(() => server.stop());

const holders = async () => (await server.run('LOCK.INFO a'))?.holders ?? 0;
const writerLeaves = () => server.run('LOCK.RELEASE a writer');

/** Queues a waiter for each of the options behind a writer in another process. Its holder name is its position. */
async function behindWriter(t, options, single = ioredis.single) {
  await server.run('FLUSHALL');
  await server.run('LOCK.ACQUIRE a writer 600000');
  const relay = await startRelay(t, server);
  const redis = await single(t, relay);
  const locks = new Lockfence(redis, { ttl: 600_000 });
  const granted = new Map();
  defer(t, () => Promise.allSettled([...granted.values()].map((lock) => lock.release())));
  const acquire = async (position) => {
    const lock = await locks.acquire('a', { ...options[position], holder: String(position) });
    granted.set(position, lock);
    return lock;
  };
  const waits = [acquire(0)];
  // Until the process has a queue, its waiters try side by side.
  await until(() => waitersAt(server, 'a'));
  while (waits.length < options.length) waits.push(acquire(waits.length));
  return { relay, redis, waits, order: () => [...granted.keys()] };
}

/** Passes the next acquire of the waiter at `position` to `intercept`, as a function that sends it. */
function interceptAcquire(t, redis, position, intercept) {
  const { sendCommand } = redis;
  let isDone = false;
  t.mock.method(redis, 'sendCommand', (command, ...rest) => {
    const send = () => sendCommand.call(redis, command, ...rest);
    if (isDone || command.name !== 'LOCK.ACQUIRE' || !command.args[1].startsWith(`${position}/`)) return send();
    isDone = true;
    intercept(send);
    return command.promise;
  });
}

for (const { name, single } of DRIVERS) {
  test(`${name}: 200 waiters follow a writer in order, and in a few round trips`, async (t) => {
    const { relay, waits, order } = await behindWriter(t, Array(200).fill({ limit: 1000 }), single);
    const { trips } = await relay.measure(() => Promise.all([writerLeaves(), ...waits]));
    assert(trips <= 10, `${trips} round trips`);
    assert.deepEqual(order(), [...waits.keys()]);
    assert.equal(await holders(), 200);
  });
}

for (const options of [{ limit: 1000 }, { shared: true }]) {
  test(`the waiters for many locks share a limit on their requests, with ${Object.keys(options)}`, async (t) => {
    const names = Array.from({ length: 10 }, (_, index) => `lock${index}`);
    await server.run('FLUSHALL');
    for (const name of names) await server.run(`LOCK.ACQUIRE ${name} writer 600000`);
    const relay = await startRelay(t, server);
    const locks = new Lockfence(await ioredis.single(t, relay), { ttl: 600_000 });
    // Behind an exclusive waiter, the others queue without a request.
    const waits = names.flatMap((name) => [
      locks.using(name, () => {}),
      ...Array.from({ length: 80 }, () => locks.using(name, options, () => {})),
    ]);
    let [sent, mostOpen, isDone] = [0, 0, false];
    const all = Promise.all(waits).finally(() => (isDone = true));
    for (const name of names) await until(() => waitersAt(server, name));

    relay.hold();
    for (const name of names) await server.run(`LOCK.RELEASE ${name} writer`);
    await relay.tripsUntil(
      () => isDone,
      () => {
        mostOpen = Math.max(mostOpen, relay.count('LOCK.ACQUIRE') - sent);
        sent = relay.count('LOCK.ACQUIRE');
      },
    );
    await all;
    assert(mostOpen > 50 && mostOpen <= 256 + 4 * names.length, `${mostOpen} requests at once`);
  });
}

test('a holder whose signal times out after its grant does not reorder those that ask together', async (t) => {
  const controller = new AbortController();
  const options = [controller, new AbortController(), {}].map(({ signal }) => ({ limit: 3, signal }));
  const { redis, waits, order } = await behindWriter(t, options);
  interceptAcquire(t, redis, 1, (send) => {
    controller.abort(new DOMException('too late', 'TimeoutError'));
    for (const rival of ['x', 'y']) redis.call('LOCK.ACQUIRE', 'a', rival, 600_000, 'LIMIT', 3);
    send();
  });
  await writerLeaves();
  await waits[0];
  await until(() => waitersAt(server, 'a'));
  await Promise.all([server.run('LOCK.RELEASE a x'), server.run('LOCK.RELEASE a y'), ...waits]);
  assert.deepEqual(order(), [0, 1, 2]);
});

test('a grant waits for the request of an earlier waiter, and either can be cancelled', async (t) => {
  const controllers = Array.from({ length: 4 }, () => new AbortController());
  const options = controllers.map(({ signal }) => ({ limit: 4, signal }));
  const { redis, waits, order } = await behindWriter(t, options);
  let sendLate;
  interceptAcquire(t, redis, 1, (send) => (sendLate = send));
  await writerLeaves();
  await until(async () => (await holders()) === 3);
  await redis.ping();

  controllers[2].abort();
  await assert.rejects(waits[2], { name: 'AbortError' });
  await until(async () => (await holders()) === 2);
  assert.deepEqual(order(), [0]);

  sendLate();
  controllers[1].abort();
  await assert.rejects(waits[1], { name: 'AbortError' });
  await (await waits[3]).check();
  await until(async () => (await holders()) === 2);
});

test('behind a slow request, a waiter whose time ends keeps its grant, but not one that has expired', async (t) => {
  const options = [{}, {}, { wait: 700 }, { ttl: 700 }].map((each) => ({ limit: 4, ...each }));
  const { redis, waits, order } = await behindWriter(t, options);
  let sendLate;
  interceptAcquire(t, redis, 1, (send) => (sendLate = send));
  await writerLeaves();
  // The ping follows the later waiters' requests. A poll for three holders could miss the short lease.
  await until(() => sendLate);
  await redis.ping();
  await until(async () => (await holders()) === 2);
  sendLate();
  const [first, slow, kept, replaced] = await Promise.all(waits);
  assert.deepEqual(order(), [0, 1, 2, 3]);
  // A stall can end the new short lease too, so its token shows that it is new.
  assert(kept.token < slow.token && slow.token < replaced.token);
  for (const lock of [first, slow, kept]) await lock.check();
});

test('nobody asks without waiting while another process waits', async (t) => {
  const { relay, waits } = await behindWriter(t, Array(20).fill({ limit: 3 }));
  await server.run('LOCK.ACQUIRE a other 600000 KEEP 60000');
  relay.sent = '';
  await writerLeaves();
  await waits[0];
  await until(async () => (await waitersAt(server, 'a')) === 2);
  assert.equal(relay.count('LOCK.ACQUIRE'), relay.count('KEEP'));

  await server.run('LOCK.RELEASE a other');
  for (const wait of waits) await (await wait).release();
});
