// The checks of many locks share timers, so that they also share writes.
import assert from 'node:assert/strict';
import { execFile } from 'node:child_process';
import { test } from 'node:test';
import { promisify } from 'node:util';
import { Alarm, now } from '../dist/api/clock.js';
import { Lockfence } from '../dist/index.js';
import { Hold } from '../dist/protocol/hold.js';
import { Owner } from '../dist/protocol/message.js';
import { Quorum } from '../dist/transport/quorum.js';
import { ioredis, serve, times, until } from './helpers.js';

/** What a program with `Alarm` and `now` prints before it ends by itself. */
async function outputOf(program) {
  const imports = `import { Alarm, now } from '${new URL('../dist/api/clock.js', import.meta.url)}';`;
  return (await promisify(execFile)(process.execPath, ['--input-type=module', '-e', imports + program])).stdout;
}

test('locks that are granted at about the same time are checked together, and not later for that', () => {
  const firstCheck = (startedAt) => {
    const grant = { owner: new Owner('a', 1), token: 7, startedAt, ballots: [{ kind: 'granted', token: 7 }] };
    const settings = { servers: 1, ttl: 30_000, mode: 'exclusive' };
    return new Hold(settings, { jittered: (ms) => ms }, grant, true, startedAt).deadline;
  };
  assert.deepEqual([1000, 1003.7, 1024.9].map(firstCheck), [1800, 1800, 1800]);
});

test('one of thousands of locks is checked less often, but still looks at the clock', () => {
  const grant = { owner: new Owner('a', 1), token: 7, startedAt: 0, ballots: [{ kind: 'granted', token: 7 }] };
  const [steps, checks] = [[], []];
  const effects = { jittered: (ms) => ms, send: (_server, _owner, _command, sentAt) => checks.push(sentAt) };
  const hold = new Hold({ servers: 1, ttl: 30_000, mode: 'exclusive' }, effects, grant, true, 0);
  hold.checkedLocks = 3000;
  while (steps.length < 8) {
    steps.push(hold.deadline);
    hold.onTime(hold.deadline);
  }
  assert.deepEqual(steps, [800, 1600, 2400, 3000, 3800, 4600, 5400, 6000]);
  assert.deepEqual(checks, [3000, 6000]);
});

test('only the locks that are still held put off the checks of others', async (t) => {
  const server = await serve(t);
  const redis = await ioredis.single(t, server);
  const locks = new Lockfence(redis);
  const [released, detached, broken] = await times(3, (number) => locks.acquire(`lock${number}`));
  const quorum = Quorum.of([redis]);
  assert.equal(quorum.checkedLocks, 3);
  await released.release();
  await detached.detach();
  assert.equal(quorum.checkedLocks, 1);
  await server.run('LOCK.BREAK lock2');
  await until(() => broken.signal.aborted);
  assert.equal(quorum.checkedLocks, 0);
  await assert.rejects(broken.release(), { name: 'LockLost' });
  assert.equal(quorum.checkedLocks, 0);
});

test('background alarms with one time ring in one tick, unless they were cleared or moved', async () => {
  const [due, events] = [now() + 150, []];
  const alarms = [0, 1, 2, 3, 4].map((number) => {
    const alarm = new Alarm(() => {
      events.push(now() >= due ? number : 'early');
      if (number !== 0) return;
      process.nextTick(() => events.push('tick'));
      alarms[1].clear();
      alarms[2].set(now() + 50, false);
    });
    alarm.set(due, false);
    return alarm;
  });
  await until(() => events.includes(2));
  assert.deepEqual(events, [0, 3, 4, 'tick', 2]);
});

test("one alarm's exception does not silence the others", async () => {
  const output = await outputOf(`
    const [due, alive] = [now() + 150, setInterval(() => {}, 1000)];
    process.on('uncaughtException', ({ message }) => console.log(message));
    new Alarm(() => { throw new Error('first'); }).set(due, false);
    new Alarm(() => { console.log('second'); clearInterval(alive); }).set(due, false);`);
  assert.equal(output, 'first\nsecond\n');
});

test('only the latest call decides whether an alarm keeps the process alive', async () => {
  const output = await outputOf(`
    const [kept, dropped] = ['kept', 'dropped'].map((name) => new Alarm(() => console.log(name)));
    kept.set(now() + 500, false);
    dropped.set(now() + 600_000);
    setTimeout(() => {
      kept.set(now() + 500);
      dropped.set(now() + 600_000, false);
    }, 200);`);
  assert.match(output, /^(kept\n)+$/);
});
