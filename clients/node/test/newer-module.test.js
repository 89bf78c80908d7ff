// A module that does not know an option of a lock command.
import assert from 'node:assert/strict';
import { test } from 'node:test';
import { Lockfence } from 'lockfence';
import { startFaultyProxy } from './faulty-proxy.js';
import { DRIVERS, serve, times } from './helpers.js';

const NEEDS_NEWER = ': this request needs a newer lockfence module (2.0.0 or later)';

for (const [option, size, options] of [
  ['KEEP', 1, {}],
  ['KEEP', 1, { wait: 60_000 }],
  ['KEEP', 3, {}],
  ['SHARED', 1, { shared: true }],
]) {
  test(`without ${option} on ${size} server(s), an acquire with ${JSON.stringify(options)} fails at once`, async (t) => {
    const refusal = `ERR unexpected argument "${option}"`;
    const servers = await times(size, () => serve(t));
    for (const server of servers) await server.run('LOCK.ACQUIRE a other 600000');
    for (const { single } of DRIVERS) {
      const proxies = await times(size, (at) => startFaultyProxy(t, servers[at]));
      for (const proxy of proxies) proxy.refuse = (line) => line.includes(` ${option}`) && refusal;
      const locks = new Lockfence(await times(size, (at) => single(t, proxies[at])));
      const error = await locks.acquire('a', options).then(assert.fail, (thrown) => thrown);
      assert.deepEqual([error.name, error.errors[0].message], ['NoQuorum', refusal + NEEDS_NEWER]);
      assert(error.message.endsWith(refusal + NEEDS_NEWER), error.message);
      const refused = proxies.flatMap(({ commands }) => commands).filter((line) => line.includes(` ${option}`));
      assert.equal(refused.length, 1);
    }
  });
}
