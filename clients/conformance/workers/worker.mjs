// Uses the Node library as a test tells it: worker.mjs node-redis|ioredis topology [host:]port…
import { createRequire } from 'node:module';
import { createInterface } from 'node:readline';

const require = createRequire(new URL('../../node/package.json', import.meta.url));
const { Lockfence } = require('lockfence');

const [library, kind, ...lockServers] = process.argv.slice(2);
const driver = require(library === 'ioredis' ? 'ioredis' : 'redis');
const ignore = () => {};

const factories = {
  ioredis: {
    single: ([node]) => new driver.Redis(node),
    sentinel: (nodes) => new driver.Redis({ name: 'main', sentinels: nodes, sentinelCommandTimeout: 1000 }),
    cluster: (nodes) => new driver.Cluster(nodes),
  },
  'node-redis': {
    single: ([socket]) => driver.createClient({ socket }),
    sentinel: (nodes) => driver.createSentinel({ name: 'main', sentinelRootNodes: nodes }),
    cluster: (nodes) => driver.createCluster({ rootNodes: nodes.map((socket) => ({ socket })) }),
  },
};

function address(server) {
  const [port, host = '127.0.0.1'] = String(server).split(':').reverse();
  return { host, port: Number(port) };
}

async function connect(topology, servers) {
  if (topology === 'quorum') return Promise.all(servers.map((each) => connect('single', [each])));
  const client = factories[library][topology](servers.map(address)).on('error', ignore);
  if (library === 'node-redis') await client.connect();
  return client;
}

const minReplicas = Number(process.env.MIN_REPLICAS ?? 0);
const locks = new Lockfence(await connect(kind, lockServers), { holder: library, minReplicas });
const dataClients = {};
let lock;
let writer;
let sql;

function keep(taken) {
  lock = writer = taken;
  return lock.token;
}

const requests = {
  acquire: async ({ name, hold_at_least, ...options }) =>
    keep(await locks.acquire(name, { holdAtLeast: hold_at_least, ...options })),
  acquire_all: async ({ names, ...options }) => keep(await locks.acquireAll(names, options)),
  resume: async ({ text }) => keep(await locks.resume(text)),
  release: () => lock.release(),
  detach: () => lock.detach(),
  lost: () => lock.signal.aborted,
  holder: async ({ name }) => (await locks.info(name))?.holder,
  write: ({ key, value }) => writer.write(key, value),
  transaction: ({ commands }) =>
    writer.transaction((tx) => {
      for (const command of commands) tx.call(...command);
    }),
  async fence({ port, topology = 'single', servers = [port], expiry }) {
    dataClients[servers] ??= await connect(topology, servers);
    writer = await lock.fence(dataClients[servers], { expiry });
  },
  async begin({ url, fenced }) {
    if (!sql) {
      sql = new (require('pg').Client)(url).on('error', ignore);
      await sql.connect();
    }
    await sql.query('BEGIN');
    if (fenced) await lock.fenceSql(sql);
  },
  async commit({ balances }) {
    for (const row of balances) await sql.query('UPDATE accounts SET balance = $2 WHERE name = $1', row);
    await sql.query('COMMIT');
  },
};

async function serve([request, values]) {
  try {
    return { result: await requests[request](values) };
  } catch (error) {
    let { name } = error;
    await sql?.query('ROLLBACK').catch(() => {
      name = 'SessionEnded';
      sql = undefined;
    });
    return { error: `${name}: ${error.message}` };
  }
}

for await (const line of createInterface({ input: process.stdin })) {
  console.log(JSON.stringify(await serve(JSON.parse(line))));
}
process.exit();
