// The warnings about a quorum's servers.
import assert from 'node:assert/strict';
import { spawn } from 'node:child_process';
import { once } from 'node:events';
import { describe, test } from 'node:test';
import { setImmediate as nextTurn, setTimeout as sleep } from 'node:timers/promises';
import { Lockfence } from 'lockfence';
import { Outages } from '../dist/transport/outages.js';
import { DRIVERS, defer, serve, startProxy, times, until, warningsOf } from './helpers.js';

const failed = (message) => ({ kind: 'failed', error: new Error(message) });
const [SILENT, OK] = [failed('no answer'), { kind: 'confirmed' }];
const [FAILS, BACK] = ['keeps failing: no answer', 'is back'];
const CHECK = { kind: 'check' };
const at = (seconds, reply = SILENT, command = { kind: 'extend', ttl: 1 }) =>
  seconds.map((second) => ({ second, reply, command }));

const CASES = {
  short: [[at([0, 2, 4.9]), at([5], OK), at([6, 10])], {}],
  twice: [[at([0, 5, 9]), at([10, 11], OK), at([12, 17])], { 5: FAILS, 10: BACK, 17: FAILS }],
  'two blips': [[at([0, 3, 60, 63])], {}],
  'seldom asked': [[at([0, 60, 120])], { 120: FAILS }],
  'earlier requests fail late': [[at([9], OK), at([0, 6])], {}],
  'only checks work': [[at([0, 5], failed('OOM full')), at([6], OK, CHECK)], { 5: 'keeps failing: OOM full' }],
  'checks are forbidden': [[at([0, 6], failed('NOPERM no'), CHECK)], {}],
  'a wrong name': [[at([0, 6], failed('WRONGTYPE other'))], {}],
  'a password': [
    [at([0, 6], failed("ERR unknown command 'HELLO', with args beginning with: 'AUTH' 'me' 'secret'"))],
    { 6: "keeps failing: ERR unknown command 'HELLO'" },
  ],
};

test('what counts as an outage', async (t) => {
  const warnings = warningsOf(t);
  for (const [name, [replies, expected]] of Object.entries(CASES)) {
    const outages = new Outages('HOST');
    const told = {};
    for (const { second, reply, command } of replies.flat()) {
      outages.note({ command, sentAt: 1000 * second }, reply, 1000 * second);
      await nextTurn();
      if (warnings.length > 0) told[second] = warnings.pop().replace('HOST ', '');
    }
    assert.deepEqual(told, expected, name);
  }
});

// Only requests show an outage, and a lock that expires while this process stalls sends no more of them. So the locks
// last longer than the test, which renews them itself.
const LONG_TTL = 3_600_000;
const RENEW_EVERY_MS = 1000;

describe('side by side', { concurrency: true }, () => {
  for (const driver of DRIVERS) {
    test(`${driver.name}: each failing server is reported once, and a slow one is not`, async (t) => {
      const warnings = warningsOf(t);
      const about = ({ port }) => warnings.filter((text) => text.includes(`:${port}/0)`));
      const [first, second, dead, hung, guarded, distant] = await times(6, () => serve(t));
      const slow = Object.assign(await startProxy(t, distant), { replyDelay: 200 });
      await guarded.run('ACL SETUSER worker on >secret ~* +@all');
      await guarded.run('ACL SETUSER default off');
      const healthy = [await driver.single(t, first), await driver.single(t, second)];
      const failing = [dead, hung, guarded];
      const clients = [];
      for (const third of [...failing, slow])
        clients.push(await driver.single(t, third, third === guarded && { username: 'worker', password: 'secret' }));
      const locks = [];
      const acquire = async (quorum) => {
        locks.push(await new Lockfence(quorum).acquire(`lock${locks.length}`, { ttl: LONG_TTL }));
      };
      const renewUntilWarnings = (count) =>
        until(async () => {
          await Promise.all([...locks.map((lock) => lock.extend()), sleep(RENEW_EVERY_MS)]);
          return failing.every((server) => about(server).length >= count);
        });

      for (const client of clients) await acquire([...healthy, client]);
      await dead.stop();
      hung.freeze();
      await guarded.run('ACL DELUSER worker');
      await renewUntilWarnings(1);
      // After a stall, those warnings can come from requests that were stuck in the clients, which do not show the cause.
      // By now the library uses its own connections, so the warnings of new quorums must name it.
      for (const client of clients) await acquire([client, ...healthy]);
      await renewUntilWarnings(2);
      await serve(t, { port: dead.port });
      hung.thaw();
      await guarded.run('ACL SETUSER worker on >secret ~* +@all');
      await renewUntilWarnings(4);
      for (const lock of locks) await lock.release();

      for (const server of failing)
        assert.match(about(server).join('\n'), /^server 3 .* failing.*\nserver 1 .* failing.*(\n.* is back){2}$/);
      assert.match(about(dead)[1], /ECONNREFUSED/);
      assert.match(about(hung)[1], /no answer$/);
      assert.match(about(guarded)[1], /WRONGPASS|NOAUTH/);
      assert.deepEqual(about(slow), []);
      assert.doesNotMatch(warnings.join(), /secret/);
    });
  }

  test('warnings to a full pipe do not block the event loop', async (t) => {
    const program = `
      for (let i = 0; i < 1000; i++) require('../dist/warnings.js').warn('x'.repeat(1000));
      setTimeout(() => console.log(process.stderr.writableLength), 10);`;
    const child = spawn(process.execPath, ['-e', program], { cwd: import.meta.dirname, env: {} });
    defer(t, () => child.kill());
    const [unwritten] = await once(child.stdout, 'data');
    assert(Number(unwritten) > 0);
  });
});
