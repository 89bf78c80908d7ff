// Uses the Node library as a test tells it: worker.mjs node-redis|ioredis topology [host:]port[/database]…
// For the topology `fake`, the arguments are the port of the data, and a Unix socket with a user for each connection.
import { appendFileSync } from 'node:fs';
import { createRequire } from 'node:module';
import { createServer } from 'node:net';
import { createInterface } from 'node:readline';
import { setTimeout as sleep } from 'node:timers/promises';

const require = createRequire(new URL('../../node/package.json', import.meta.url));
const { Lockfence } = require('lockfence');

const [library, kind, ...lockServers] = process.argv.slice(2);
const {
  CLIENT_CACHE,
  DEFAULT_HOLDER,
  KEY_PREFIX: keyPrefix,
  MIN_REPLICAS = 0,
  OBSERVE,
  RESP2,
  SERVER_PASSWORD: password,
  STRING_NUMBERS,
} = process.env;
const driver = require(library === 'ioredis' ? 'ioredis' : 'redis');
const ignore = () => {};
const cache = CLIENT_CACHE && { RESP: 3, clientSideCache: { maxEntries: 100 } };
const ioredisReplies = { ...(RESP2 && { protocol: 2 }), stringNumbers: Boolean(STRING_NUMBERS) };
const nodeRedisReplies = {
  ...(RESP2 && { RESP: 2 }),
  ...(STRING_NUMBERS &&
    library === 'node-redis' && { commandOptions: { typeMapping: { [driver.RESP_TYPES.NUMBER]: String } } }),
};

const factories = {
  ioredis: {
    single: ([node], db) => new driver.Redis({ ...node, db, keyPrefix, ...ioredisReplies }),
    sentinel: (nodes) => new driver.Redis({ name: 'main', sentinels: nodes, password }),
    // With its default of 1 s, ioredis itself never connects to a cluster that is 400 ms away: it needs three round trips.
    cluster: (nodes) => new driver.Cluster(nodes, { slotsRefreshTimeout: 2000, redisOptions: { password } }),
  },
  'node-redis': {
    single: ([socket], database) => driver.createClient({ socket, database, keyPrefix, ...cache, ...nodeRedisReplies }),
    sentinel: (nodes) => driver.createSentinel({ name: 'main', sentinelRootNodes: nodes }),
    cluster: (nodes) => driver.createCluster({ rootNodes: nodes.map((socket) => ({ socket })) }),
  },
};

function address(server) {
  const [port, host = '127.0.0.1'] = String(server).split(':').reverse();
  return { host, port: Number.parseInt(port, 10) };
}

async function connect(topology, servers) {
  if (topology === 'quorum') return Promise.all(servers.map((each) => connect('single', [each])));
  const [, database = 0] = String(servers[0]).split('/');
  const client = factories[library][topology](servers.map(address), Number(database)).on('error', ignore);
  if (library === 'node-redis') await client.connect();
  return client;
}

const clients = {};
const events = [];

function clientOf(topology, servers) {
  clients[servers] ??= connect(topology, servers);
  return clients[servers];
}

async function openSql(url) {
  const sql = new (require('pg').Client)(url).on('error', ignore);
  await sql.connect();
  return sql;
}

function optionsOf({ hold_at_least: holdAtLeast, max_hold: maxHold, ...options }) {
  return { ...options, ...(holdAtLeast && { holdAtLeast }), ...(maxHold && { maxHold }) };
}

/** One user of the library. Its methods are the requests. */
class User {
  #locks;
  #lock;
  #writer;
  #sql;
  #callers = new Map();
  #ended = [];
  #kept = new Map();

  constructor(locks) {
    this.#locks = locks;
  }

  #keep(taken) {
    this.#lock = this.#writer = taken;
    return taken.token;
  }

  async acquire({ name, ...options }) {
    return this.#keep(await this.#locks.acquire(name, optionsOf(options)));
  }

  async acquire_all({ names, ...options }) {
    return this.#keep(await this.#locks.acquireAll(names, optionsOf(options)));
  }

  async retake({ name, times }) {
    let refused = 0;
    for (let turn = 0; turn < times; turn++) {
      try {
        await this.#locks.using(name, { wait: 0 }, ignore);
      } catch (error) {
        if (error.name !== 'LockHeld') throw error;
        refused++;
      }
    }
    return refused;
  }

  async rush({ name, times, every, wait, cancel, hold }) {
    let grants = 0;
    const use = async (turn) => {
      await sleep(turn * every);
      const caller = new AbortController();
      if (cancel) setTimeout(() => caller.abort(), cancel);
      try {
        await this.#locks.using(name, cancel ? { signal: caller.signal } : { wait }, () => sleep(hold));
        grants++;
      } catch (error) {
        if (error.name !== (cancel ? 'AbortError' : 'LockHeld')) throw error;
      }
    };
    await Promise.all(Array.from({ length: times }, (_, turn) => use(turn)));
    return grants;
  }

  burst({ names, port, ...options }) {
    const once = async (name) => {
      const [user, outcome] = [new User(this.#locks), {}];
      try {
        outcome.token = await user.acquire({ name, ...options });
        try {
          if (port) await user.fence({ port });
          outcome.count = await user.call({ words: ['INCR', `${name}:count`] });
        } finally {
          await user.release();
        }
      } catch (error) {
        outcome.error = `${error.name}: ${error.message}`;
      }
      return outcome;
    };
    return Promise.all(names.map(once));
  }

  turn({ name, words, ...options }, signal) {
    return this.#locks.using(name, { ...optionsOf(options), signal }, (lock) => lock.call(...words));
  }

  visit({ name, names, hold, journal, label, ...given }, signal) {
    const options = { ...optionsOf(given), signal };
    const stay = async () => {
      appendFileSync(journal, `enter ${label}\n`);
      if (hold) await sleep(hold);
      appendFileSync(journal, `leave ${label}\n`);
    };
    return names ? this.#locks.usingAll(names, options, stay) : this.#locks.using(name, options, stay);
  }

  async keep({ number, name, ...options }, signal) {
    const lock = await this.#locks.acquire(name, { ...optionsOf(options), signal });
    this.#kept.set(number, lock);
    return lock.token;
  }

  release_kept({ number }) {
    return this.#kept.get(number).release();
  }

  start({ operations }) {
    for (const [number, ...request] of operations) {
      const caller = new AbortController();
      this.#callers.set(number, caller);
      this.serve(request, caller.signal).then((reply) => this.#ended.push({ number, ...reply }));
    }
  }

  cancel({ number }) {
    this.#callers.get(number).abort(new DOMException('by the test', 'Cancelled'));
  }

  ended() {
    return this.#ended.splice(0);
  }

  events() {
    return events.splice(0).map(({ error, ...event }) => ({ ...event, error: error ? String(error) : null }));
  }

  pop({ key }) {
    return this.command({ words: ['BLPOP', key, '0'] });
  }

  async subscribe({ channel }) {
    await usersClient.subscribe(channel, ignore);
  }

  get({ key }) {
    return usersClient.get(key);
  }

  command({ words }) {
    return library === 'ioredis' ? usersClient.call(...words) : usersClient.sendCommand(words.map(String));
  }

  break_in_block({ name }) {
    return this.#locks.using(name, () => this.break_lock({ name }));
  }

  async break_lock({ name }) {
    if (kind === 'fake') return this.#locks.breakLock(name);
    for (const server of lockServers) {
      const client = await clientOf('single', [server]);
      await (library === 'ioredis' ? client.call('LOCK.BREAK', name) : client.sendCommand(['LOCK.BREAK', name]));
    }
  }

  async resume({ text }) {
    return this.#keep(await this.#locks.resume(text));
  }

  release() {
    return this.#lock.release();
  }

  detach({ ttl } = {}) {
    return this.#lock.detach({ ttl: ttl ?? undefined });
  }

  lost() {
    return this.#lock.signal.aborted;
  }

  async holder({ name }) {
    return (await this.#locks.info(name))?.holder;
  }

  async info({ name }) {
    const info = await this.#locks.info(name);
    return info && { ...info, 'ttl-ms': info.ttl };
  }

  write({ key, value, expiry }) {
    return this.#writer.write(key, value, ...(expiry ? ['PX', expiry] : []));
  }

  call({ words }) {
    return this.#writer.call(...words);
  }

  transaction({ commands }) {
    return this.#writer.transaction((tx) => {
      for (const command of commands) tx.call(...command);
    });
  }

  async fence({ port, topology = 'single', servers = port && [port], expiry }) {
    this.#writer = await this.#lock.fence(servers ? await clientOf(topology, servers) : usersClient, { expiry });
  }

  async create_table({ url }) {
    const sql = await openSql(url);
    await require('lockfence/sql').createTable(sql);
    await sql.end();
  }

  async begin({ url, fenced, autocommit }) {
    this.#sql ??= await openSql(url);
    if (!autocommit) await this.#sql.query('BEGIN');
    if (fenced) await this.#lock.fenceSql(this.#sql);
  }

  async commit({ balances }) {
    for (const row of balances) await this.#sql.query('UPDATE accounts SET balance = $2 WHERE name = $1', row);
    await this.#sql.query('COMMIT');
  }

  async serve([request, values], signal) {
    try {
      return { result: await this[request](values, signal) };
    } catch (error) {
      let { name } = error;
      await this.#sql?.query('ROLLBACK').catch(() => {
        name = 'SessionEnded';
        this.#sql = undefined;
      });
      return { error: `${name}: ${error.message}` };
    }
  }
}

async function converse(locks, input, output) {
  const user = new User(locks);
  for await (const line of createInterface({ input })) {
    output.write(`${JSON.stringify(await user.serve(JSON.parse(line)))}\n`);
  }
}

const defaults = { ...(!DEFAULT_HOLDER && { holder: library }), minReplicas: Number(MIN_REPLICAS) };
if (OBSERVE === '1') defaults.observer = (event) => events.push(event);
const usersClient = await (kind === 'fake' ? connect('single', [lockServers[0]]) : connect(kind, lockServers));
if (kind === 'fake') {
  const [, path] = lockServers;
  const { FakeLockfence } = require('lockfence/testing');
  const locks = new FakeLockfence(usersClient, defaults);
  createServer((socket) => converse(locks, socket, socket)).listen(path, () => console.log('{}'));
} else {
  await converse(new Lockfence(usersClient, defaults), process.stdin, process.stdout);
  process.exit();
}
