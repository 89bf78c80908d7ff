// Holders and waiters of every driver follow a failover.
import assert from 'node:assert/strict';
import { describe, test } from 'node:test';
import { Lockfence } from 'lockfence';
import {
  ALL_DRIVERS,
  host,
  ioredis,
  nodeRedis,
  SYNC_FROM_DISK,
  serve,
  startProxy,
  times,
  until,
  waitersAt,
} from '../helpers.js';
import { meet } from '../servers.js';

const QUICK_SYNC = 'repl-diskless-sync-delay 0';
const NO_REPLICA_WAIT = 'CONFIG SET lockfence.replica-wait-ms 0';
// As DRIVERS.md advises, for ioredis and for node-redis.
const SENTINEL_TIMEOUTS = {
  sentinelCommandTimeout: 1000,
  sentinelClientOptions: { pingInterval: 250, socket: { socketTimeout: 1000 } },
};
const isSynced = async (replica) => /master_link_status:up/.test(await replica.run('INFO replication'));
const isServing = async (server) => /replica_wait_state:ok/.test(await server.run('INFO lockfence'));
// Sentinel disconnects all clients of the server that it promotes.
const isPrimary = async (server) => (await server.run('ROLE').catch(() => []))[0] === 'master';
// A client that moves may reject its open commands.
const isAt = async (redis, { port }) => (await redis.info().catch(() => '')).includes(`tcp_port:${port}`);

/** The sentinels start no failover by themselves, however busy the machine is. */
async function watch(t, primary, replicas, options) {
  for (const replica of replicas) await until(() => isSynced(replica));
  const lines = [
    `sentinel monitor main ${host} ${primary.port} 2`,
    'sentinel down-after-milliseconds main 600000',
    'sentinel failover-timeout main 6000',
  ];
  const sentinels = await times(3, () => serve(t, { lines, isSentinel: true }));
  const complete = `slaves=${replicas.length},sentinels=3`;
  for (const sentinel of sentinels) await until(async () => (await sentinel.run('INFO')).includes(complete));
  return { primary, replica: replicas[0], sentinels, connect: (driver) => driver.sentinel(t, sentinels, options) };
}

/** The second replica is never promoted. Without it, the new primary would pause. */
async function startSentinels(t) {
  const primary = await serve(t, { lines: [SYNC_FROM_DISK] });
  const lines = [SYNC_FROM_DISK, `replicaof ${host} ${primary.port}`];
  const replicas = await Promise.all([serve(t, { lines }), serve(t, { lines: [...lines, 'replica-priority 0'] })]);
  const group = await watch(t, primary, replicas);
  await until(() => isServing(primary));
  return group;
}

/** The old primary goes on answering after a failover: it is never demoted, and does not miss its replica. */
async function startSplitBrain(t, options) {
  const primary = await serve(t, { lines: [QUICK_SYNC] });
  const replica = await serve(t, { lines: [`replicaof ${host} ${primary.port}`] });
  for (const server of [primary, replica]) await server.run(NO_REPLICA_WAIT);
  await primary.run('ACL SETUSER default -slaveof -replicaof -client|kill');
  return watch(t, primary, [replica], options);
}

async function startCluster(t) {
  // The long timeout leaves the failover to the test.
  const servers = await times(3, () =>
    serve(t, { lines: ['cluster-enabled yes', 'cluster-node-timeout 60000', QUICK_SYNC] }),
  );
  const [other, primary, replica] = servers;
  await other.run('CLUSTER ADDSLOTS 0');
  await primary.run('CLUSTER ADDSLOTSRANGE 1 16383');
  for (const [index, server] of servers.entries()) await server.run(`CLUSTER SET-CONFIG-EPOCH ${index + 1}`);
  await Promise.all([meet(other, primary), meet(other, replica), meet(primary, replica)]);
  for (const server of servers) await until(async () => /cluster_state:ok/.test(await server.run('CLUSTER INFO')));
  await replica.run(`CLUSTER REPLICATE ${await primary.run('CLUSTER MYID')}`);
  await until(() => isSynced(replica));
  return { primary, replica, connect: (driver) => driver.cluster(t, [other]) };
}

/** Each driver holds a lock and waits for another. After `failOver`, both must be at the former replica. */
async function follows({ primary, replica, connect }, failOver) {
  const users = await times(ALL_DRIVERS.length, async (index) => {
    const { name } = ALL_DRIVERS[index];
    const locks = new Lockfence(await connect(ALL_DRIVERS[index]), { ttl: 600_000 });
    await primary.run(`LOCK.ACQUIRE busy:${name} other 600000`);
    const user = { name, held: await locks.acquire(`{${name}}`), waiting: locks.acquire(`busy:${name}`) };
    await until(async () => (await waitersAt(primary, `busy:${name}`)) && replica.run(`KEYS {${name}}`).then(String));
    return user;
  });
  await failOver();
  await until(() => isPrimary(replica));
  for (const { name, held, waiting } of users) {
    await until(() => waitersAt(replica, `busy:${name}`)).catch(() => assert.fail(`${name} has not followed`));
    await replica.run(`LOCK.RELEASE busy:${name} other`);
    await (await waiting).release();
    await held.transaction((tx) => tx.call('INCR', `{${name}}:data`));
    assert.equal(await replica.run(`GET {${name}}:data`), '1');
    // A driver holds commands back while it asks a sentinel that hangs. A lock that was lost is never extended.
    await until(() => held.extend());
    await held.release();
  }
}

async function failOverWithoutFirst({ sentinels }) {
  sentinels[0].freeze();
  await until(() => sentinels[1].run('SENTINEL FAILOVER main').catch(() => false));
}

describe('failovers', { concurrency: true }, () => {
  test('Sentinel: all views of a client follow', async (t) => {
    const group = await startSplitBrain(t);
    const redis = await group.connect(nodeRedis);
    await follows({ ...group, connect: () => redis.withCommandOptions({}) }, () => failOverWithoutFirst(group));
  });

  test('Sentinel: the old primary goes on answering, and one sentinel hangs', async (t) => {
    const group = await startSplitBrain(t);
    await follows(group, async () => {
      group.sentinels[2].freeze();
      await until(() => group.sentinels[0].run('SENTINEL FAILOVER main').catch(() => false));
    });
    assert(await isPrimary(group.primary));
  });

  test('Sentinel: the first sentinel hangs, and the clients have timeouts', async (t) => {
    const group = await startSplitBrain(t, SENTINEL_TIMEOUTS);
    await follows(group, () => failOverWithoutFirst(group));
  });

  test('Sentinel: the first sentinel hangs, and node-redis without timeouts moves all the same', async (t) => {
    const group = await startSplitBrain(t);
    const clients = await Promise.all(
      ALL_DRIVERS.filter(({ name }) => name.startsWith('node-redis')).map(group.connect),
    );
    const held = await times(clients.length, (index) => new Lockfence(clients[index]).acquire(`a${index}`));
    await until(async () => (await group.replica.run('KEYS a*')).length === held.length);
    const watchers = async () => (await group.sentinels[1].run('CLIENT LIST')).match(/cmd=sentinel\|get-master/g);
    await until(async () => (await watchers())?.length >= clients.length);
    await failOverWithoutFirst(group);
    await until(() => isPrimary(group.replica));
    await times(held.length, (index) =>
      until(
        async () => (await held[index].write(`b${index}`, 1).catch(() => {})) && group.replica.run(`GET b${index}`),
      ),
    );
    for (const redis of clients) await until(() => isAt(redis, group.replica));
  });

  test('Sentinel: the first sentinel and the old primary have missed the failover, and a fence is made later', async (t) => {
    const { primary, replica, sentinels } = await startSplitBrain(t);
    // This sentinel cannot hear the others, announce itself, or undo their failover.
    const renamed = ['SUBSCRIBE PSUBSCRIBE', 'PUBLISH HGET', 'SLAVEOF HGET', 'REPLICAOF HGET'];
    const lines = [`monitor main ${host} ${primary.port} 2`, ...renamed.map((names) => `rename-command main ${names}`)];
    const stale = await serve(t, { isSentinel: true, lines: lines.map((line) => `sentinel ${line}`) });
    // node-redis 5 shows only one sentinel, which must know the others.
    const drivers = ALL_DRIVERS.filter(({ name }) => name !== 'node-redis-5');
    const clients = await Promise.all(drivers.map((driver) => driver.sentinel(t, [stale, ...sentinels])));
    await until(() => sentinels[0].run('SENTINEL FAILOVER main').catch(() => false));
    const namesReplica = async (sentinel) =>
      Number((await sentinel.run('SENTINEL GET-MASTER-ADDR-BY-NAME main'))[1]) === replica.port;
    for (const sentinel of sentinels) await until(() => namesReplica(sentinel));
    assert(!(await namesReplica(stale)));

    const locks = new Lockfence(await ioredis.single(t, await serve(t)));
    for (const [index, data] of clients.entries()) {
      await locks.using(`a${index}`, async (lock) => {
        await until(() =>
          lock
            .fence(data)
            .then(
              (fence) => fence.write(`b${index}`, 'new'),
              () => false,
            )
            .catch(() => false),
        );
      });
      await until(() => isAt(data, replica));
    }
  });

  test('Sentinel: the old primary hangs', async (t) => {
    const group = await startSentinels(t);
    await follows(group, () => {
      group.primary.freeze();
      return Promise.all(
        group.sentinels.map((sentinel) => sentinel.run('SENTINEL SET main down-after-milliseconds 3000')),
      );
    });
  });

  test('cluster: a planned failover', async (t) => {
    const cluster = await startCluster(t);
    await follows(cluster, () => cluster.replica.run('CLUSTER FAILOVER TAKEOVER'));
  });

  test('cluster: the old primary hangs', async (t) => {
    const cluster = await startCluster(t);
    await follows(cluster, () => {
      cluster.primary.freeze();
      return cluster.replica.run('CLUSTER FAILOVER TAKEOVER');
    });
  });

  test('cluster: all servers that the clients were given are gone', async (t) => {
    const lines = ['cluster-enabled yes', `cluster-announce-ip ${host}`, QUICK_SYNC];
    const [old, successor] = await times(2, () => serve(t, { lines }));
    for (const [index, server] of [old, successor].entries()) await server.run(`CLUSTER SET-CONFIG-EPOCH ${index + 1}`);
    await old.run('CLUSTER ADDSLOTSRANGE 0 16383');
    await until(async () => /cluster_state:ok/.test(await old.run('CLUSTER INFO')));
    const clients = await Promise.all(ALL_DRIVERS.map((driver) => driver.cluster(t, [old], {})));
    const work = () =>
      times(clients.length, (index) => new Lockfence(clients[index]).using('a', (lock) => lock.write('{a}1', 1)));
    await work();
    await meet(successor, old);
    await until(async () => successor.run(`CLUSTER REPLICATE ${await old.run('CLUSTER MYID')}`).catch(() => false));
    await until(() => isSynced(successor));
    // A replica takes over only the slots that it has heard of.
    await until(async () => /cluster_slots_assigned:16384/.test(await successor.run('CLUSTER INFO')));
    await successor.run('CLUSTER FAILOVER TAKEOVER');
    await until(async () => !(await isPrimary(old)));
    for (const redis of clients) await until(() => redis.set('b', 1).catch(() => false));
    old.freeze();
    await work();
    assert.equal(await successor.run('GET {a}1'), '1');
  });

  test('cluster: only the name that ioredis was given still leads to a server', async (t) => {
    const lines = ['cluster-enabled yes', `cluster-announce-ip ${host}`];
    const [old, successor] = await times(2, async () => {
      const server = await serve(t, { lines });
      await server.run('CLUSTER ADDSLOTSRANGE 0 16383');
      await until(async () => /cluster_state:ok/.test(await server.run('CLUSTER INFO')));
      return server;
    });
    const name = await startProxy(t, old);
    const drivers = ALL_DRIVERS.filter((driver) => driver.name.startsWith('ioredis'));
    const clients = await Promise.all(drivers.map((driver) => driver.cluster(t, [name], {})));
    old.freeze();
    name.server = successor;
    await times(clients.length, (index) => new Lockfence(clients[index]).acquire(`a${index}`, { wait: 60_000 }));
    assert.equal(await successor.run('DBSIZE'), clients.length);
  });

  test('Sentinel: waiters do not need the first sentinel, and idle connections are closed', async (t) => {
    const { primary, sentinels, connect } = await startSentinels(t);
    const clients = await Promise.all(ALL_DRIVERS.map(connect));
    // Sentinels connect to each other at times of their own, so their connections do not count.
    const connections = async () => {
      const lists = await Promise.all([primary, sentinels[1]].map((server) => server.run('CLIENT LIST')));
      return lists.join('').match(/ name=(?!sentinel-)/g).length;
    };
    const before = await connections();
    sentinels[0].freeze();
    await primary.run('LOCK.ACQUIRE a other 600000');
    const waits = clients.map((redis) => new Lockfence(redis).using('a', { wait: 90_000 }, () => {}));
    await until(async () => (await waitersAt(primary, 'a')) === clients.length);
    await primary.run('LOCK.RELEASE a other');
    await Promise.all(waits);
    sentinels[0].thaw();
    await until(async () => (await connections()) <= before);
  });
});

// Alone: replicas have a second, and the other tests block the event loop for longer while node-redis builds its classes.
test('minReplicas: a grant or renewal counts only if the replica has it', async (t) => {
  const { primary, replica, connect } = await startCluster(t);
  await primary.run(NO_REPLICA_WAIT); // or the server itself would refuse
  const all = await Promise.all(
    ALL_DRIVERS.map(async (driver) => new Lockfence(await connect(driver), { minReplicas: 1 })),
  );
  await until(() => all[0].using('online', () => true).catch(() => false));
  const held = await times(100, (index) => all[index % all.length].acquire(`held:${index}`, { ttl: 6000 }));
  assert.equal((await replica.run('KEYS held:*')).length, 100);
  replica.freeze();
  await assert.rejects(all[1].acquire('a'), { name: 'NoQuorum', message: /0 of 1 replicas/ });
  assert.equal(await all[1].info('a'), null);
  await until(() => held.every(({ signal }) => signal.aborted));
});
