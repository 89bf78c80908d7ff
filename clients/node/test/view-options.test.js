// What each view of a node-redis client keeps for itself, although it shares connections with the others.
import assert from 'node:assert/strict';
import { test } from 'node:test';
import { Lockfence, NoQuorum } from 'lockfence';
import { nodeRedis, serve, socketTimeoutOptions, startProxy, startReplicated, times, until } from './helpers.js';

const LONG = { ttl: 600_000, wait: 60_000 };

test('a try through an aborted view fails, and takes no lock', async (t) => {
  const redis = await nodeRedis.single(t, await serve(t));
  const aborted = new Lockfence(redis.withAbortSignal(AbortSignal.abort()), LONG);
  await assert.rejects(aborted.acquire('lock', { wait: 0 }), NoQuorum);
  await new Lockfence(redis, LONG).acquire('lock');
});

test("with a socketTimeout, a view's write that times out does not end that of another view", async (t) => {
  const proxy = await startProxy(t, await serve(t));
  const redis = await nodeRedis.single(t, proxy, socketTimeoutOptions(proxy, LONG.ttl));
  const viewOf = () => redis.withCommandOptions({ timeout: 500, rejectInFlight: true });
  const [first, second] = await times(2, (at) => new Lockfence(viewOf(), LONG).acquire(`lock ${at}`));
  let [isSent, hasEnded] = [false, false];
  proxy.before = (bytes) => /FENCE.WRITE/.test(bytes) && new Promise(() => (isSent = true));
  const earlier = assert.rejects(first.write('first', 'value'), /timed out/).finally(() => (hasEnded = true));
  await until(() => isSent || hasEnded);
  await Promise.all([earlier, assert.rejects(second.write('second', 'value'), /timed out/)]);
});

test('views with one request each need no permission to confirm', async (t) => {
  const { primary } = await startReplicated(t);
  await primary.run('ACL SETUSER worker on >password ~* +@all -fence.check');
  const redis = await nodeRedis.single(t, primary, { username: 'worker', password: 'password' });
  await times(20, async (at) => {
    const lock = await new Lockfence(redis.withCommandOptions({}), LONG).acquire(`lock ${at}`);
    await lock.write(`key ${at}`, 'value');
  });
});
