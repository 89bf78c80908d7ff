// What can happen between a deferred reply and its confirmation. Each case takes a test's context and a driver.
import assert from 'node:assert/strict';
import { Lockfence } from 'lockfence';
import { defer, serve, startProxy, startReplicated, stat, times, until } from './helpers.js';
import { startCluster } from './servers.js';

const BURST = 30;
const LONG = { ttl: 600_000 };
const LOGIN = { username: 'worker', password: 'secret' };

const send = (redis, ...words) => (redis.call ? redis.call(...words) : redis.sendCommand(words));
const allow = (server, rules) => server.run(`ACL SETUSER worker on >secret ${rules}`);

export async function holdReplies(server) {
  await server.run('CONFIG SET lockfence.replica-wait-ms 15000');
  await until(async () => (await server.run('INFO lockfence')).includes('replica_wait_state:ok'));
  return server;
}

/** Each write succeeds, runs once, and ends in its turn. */
export async function burst(writer, key = 'count', size = BURST) {
  const counts = [];
  await times(size, async () => counts.push(await writer.call('INCR', key)));
  assert.deepEqual(counts, await times(size, (index) => counts[0] + index));
}

async function holder(t, { single }, options) {
  const { primary: server } = await startReplicated(t);
  const proxy = await startProxy(t, server);
  const redis = await single(t, proxy, options);
  return { server, proxy, redis, lock: await new Lockfence(redis, LONG).acquire('lock') };
}

/** A holder whose connection for confirmations is open. */
async function busyHolder(t, driver) {
  const { server, proxy, redis, lock } = await holder(t, driver);
  const confirmsApart = new RegExp(`^id=(?!${await send(redis, 'CLIENT', 'ID')} ).*cmd=fence.check`, 'im');
  await until(async () => {
    await burst(lock);
    return confirmsApart.test(await server.run('CLIENT LIST'));
  });
  return { server, proxy, redis, lock };
}

async function moveSlot(key, from, to) {
  const slot = await from.run(`CLUSTER KEYSLOT ${key}`);
  const [fromId, toId] = await Promise.all([from.run('CLUSTER MYID'), to.run('CLUSTER MYID')]);
  await to.run(`CLUSTER SETSLOT ${slot} IMPORTING ${fromId}`);
  await from.run(`CLUSTER SETSLOT ${slot} MIGRATING ${toId}`);
  for (const each of await from.run(`CLUSTER GETKEYSINSLOT ${slot} 100`))
    await from.run(`MIGRATE 127.0.0.1 ${to.port} ${each} 0 60000`);
  for (const server of [to, from]) await server.run(`CLUSTER SETSLOT ${slot} NODE ${toId}`);
}

/** The slot of {b} leaves the first server while the confirmation of `work` is on its way. That of {c} stays. */
async function assertOutlastsMove(t, { cluster }, keys, work) {
  const servers = await startCluster();
  defer(t, () => Promise.all(servers.map((server) => server.stop())));
  for (const server of servers) await allow(await holdReplies(server), `${keys} +@all`);
  const [from, to] = servers;
  const proxy = await startProxy(t, from);
  const map = { [`127.0.0.1:${from.port}`]: { host: '127.0.0.1', port: proxy.port } };
  const redis = await cluster(t, [to], { natMap: map, nodeAddressMap: map, redisOptions: LOGIN, defaults: LOGIN });
  const locks = new Lockfence(redis, LONG);
  if (keys.includes('{c}')) await locks.using('{c}:lock', () => {});
  const lock = await locks.acquire('{b}:lock');
  let moved;
  proxy.before = (bytes) => {
    if (bytes.includes('\r\nCONFIRM\r\n')) moved ??= moveSlot('{b}', from, to);
    return moved;
  };
  await work(lock);
  assert.equal(await to.run('EXISTS {b}:count'), 1);
}

export const CASES = {
  async 'the program blocks its client'(t, driver) {
    const { server, redis, lock } = await busyHolder(t, driver);
    const transaction = lock.transaction((tx) => tx.call('INCR', 'other'));
    const [writes, popped] = [burst(lock), send(redis, 'BLPOP', 'jobs', '0')];
    await Promise.all([transaction, writes]);
    const held = await stat(server, 'lockfence_replies_held_total');
    await server.run('LPUSH jobs 1');
    await Promise.all([popped, redis.ping()]);
    assert.equal(await stat(server, 'lockfence_replies_held_total'), held, 'a CONFIRM was behind BLPOP');
  },

  async 'the program subscribes'(t, driver) {
    const { redis, lock } = await holder(t, driver, { protocol: 2, RESP: 2 });
    await Promise.all([burst(lock), redis.subscribe('news', () => {})]);
  },

  async 'the program opens MULTI'(t, driver) {
    const { server, redis, lock } = await busyHolder(t, driver);
    await Promise.all([burst(lock), send(redis, 'MULTI')]);
    await send(redis, 'EXEC');
    assert.doesNotMatch(await server.run('INFO commandstats'), /fence\.check.*failed_calls=[1-9]/i);
  },

  async 'the program opens MULTI behind a lone transaction'(t, driver) {
    const { server, redis, lock } = await holder(t, driver);
    const held = await stat(server, 'lockfence_replies_held_total');
    await Promise.all([lock.transaction((tx) => tx.call('INCR', 'count')), send(redis, 'MULTI')]);
    assert.equal(await stat(server, 'lockfence_replies_held_total'), held + 1);
  },

  async "the confirmation's connection breaks"(t, driver) {
    const { proxy, lock } = await busyHolder(t, driver);
    proxy.cutAfter = /CONFIRM/;
    await burst(lock);
    assert.equal(proxy.cutAfter, undefined);
  },

  async 'the server goes down'(t, driver) {
    const { proxy, lock } = await busyHolder(t, driver);
    proxy.before = (bytes) => bytes.includes('CONFIRM') && proxy.close();
    await assert.rejects(burst(lock), /may or may not have run/);
  },

  async 'the server refuses another connection'(t, driver) {
    const { server, lock } = await holder(t, driver);
    await server.run('CONFIG SET maxclients 2');
    await burst(lock);
  },

  async "the client's address leads to another server by now"(t, driver) {
    const { proxy, lock } = await holder(t, driver);
    proxy.server = await serve(t);
    await burst(lock);
  },

  async 'the user may check only its locks'(t, { single }) {
    const { primary: server } = await startReplicated(t);
    await allow(server, '~* +@all -fence.check (~lock +fence.check)');
    const redis = await single(t, server, LOGIN);
    const lock = await new Lockfence(redis, LONG).acquire('lock');
    await burst(await lock.fence(redis));
    assert.deepEqual(await server.run('ACL LOG'), []);
  },

  async 'the user may check only its fences'(t, { single }) {
    const { primary: server } = await startReplicated(t);
    await allow(server, '~* +@all -fence.check (~fence:* +fence.check)');
    const redis = await single(t, server, LOGIN);
    const lock = await new Lockfence(redis, LONG).acquire('lock');
    await burst(await lock.fence(redis));
  },

  async 'the user may check nothing'(t, { single }) {
    const { primary: server } = await startReplicated(t);
    await allow(server, '~* +@all -fence.check');
    const lock = await new Lockfence(await single(t, server, LOGIN), LONG).acquire('lock');
    await assert.rejects(burst(lock), /may or may not have run/);
    await burst(lock);
  },

  'the slot of a burst moves': (t, driver) =>
    assertOutlastsMove(t, driver, '~{b*}:*', (lock) => burst(lock, '{b}:count')),

  'the slot of a transaction moves, and the user may use only one other': (t, driver) =>
    assertOutlastsMove(t, driver, '~{b}:* ~{c}:*', (lock) => lock.transaction((tx) => tx.call('INCR', '{b}:count'))),
};
