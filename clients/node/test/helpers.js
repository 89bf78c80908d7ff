// What tests share. All that is opened with a test's context is closed after it.
import assert from 'node:assert/strict';
import { execFileSync } from 'node:child_process';
import { once } from 'node:events';
import { cpSync, mkdtempSync, readFileSync, rmSync, writeFileSync } from 'node:fs';
import { connect, createServer } from 'node:net';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { setTimeout as sleep } from 'node:timers/promises';
import * as ioredis6 from 'ioredis';
import * as ioredis5 from 'ioredis-5';
import * as redis6 from 'redis';
import * as redis5 from 'redis-5';
import { startServer } from './servers.js';

export const host = '127.0.0.1';

export async function until(condition, ms = 60_000) {
  const end = performance.now() + ms;
  while (!(await condition())) {
    assert(performance.now() < end, `still not true: ${condition}`);
    await sleep(10);
  }
}

/** Blocks the event loop. */
export function stall(ms) {
  Atomics.wait(new Int32Array(new SharedArrayBuffer(4)), 0, 0, ms);
}

export const times = (length, make) => Promise.all(Array.from({ length }, (_, index) => make(index)));

const cleanups = new WeakMap();

/** As `t.after`, but in reverse order: clients close before their servers stop. */
export function defer(t, cleanup) {
  if (!cleanups.has(t)) {
    cleanups.set(t, []);
    t.after(async () => {
      // A client that reconnects to a proxy adds a cleanup meanwhile.
      while (cleanups.get(t).length > 0) await cleanups.get(t).shift()();
    });
  }
  cleanups.get(t).unshift(cleanup);
}

export function scratch(t) {
  const folder = mkdtempSync(join(tmpdir(), 'lockfence-'));
  defer(t, () => rmSync(folder, { recursive: true }));
  return folder;
}

/** A certificate for both sides: the options of a client, and the lines of a server. */
export function certificate(t) {
  const file = join(scratch(t), 'tls.pem');
  const request = `req -x509 -newkey ec -pkeyopt ec_paramgen_curve:prime256v1 -nodes -subj /CN=test -addext subjectAltName=IP:${host}`;
  execFileSync('openssl', [...request.split(' '), '-keyout', file, '-out', file], { stdio: 'pipe' });
  const pem = readFileSync(file);
  const files = ['cert', 'key', 'ca-cert'].map((kind) => `tls-${kind}-file ${file}`);
  return { tls: { ca: pem, cert: pem, key: pem }, files };
}

export async function serve(t, options) {
  const server = await startServer(options);
  defer(t, () => server.stop());
  return server;
}

/** After a diskless sync, a replica can get no changes for a second, which would begin a pause. */
export const SYNC_FROM_DISK = 'repl-diskless-sync no';

/** A primary that holds its replies until its replica has the change. */
export async function startReplicated(t, options) {
  const primary = await serve(t, { ...options, lines: [SYNC_FROM_DISK] });
  const replica = await serve(t, { ...options, lines: [`replicaof ${host} ${primary.port}`] });
  await until(async () => /master_link_status:up/.test(await replica.run('INFO replication')));
  await primary.run('CONFIG SET lockfence.replica-wait-ms 15000');
  const isIn = async (state) => (await primary.run('INFO lockfence')).includes(`replica_wait_state:${state}`);
  await until(() => isIn('ok'));
  return { primary, replica, isIn };
}

export async function waitersAt(servers, name) {
  const infos = await Promise.all([servers].flat().map((server) => server.run(`LOCK.INFO ${name}`)));
  return infos.reduce((sum, info) => sum + (info?.waiters ?? 0), 0);
}

/** A number in INFO. Of a command's statistics, its calls. */
export async function stat(server, field) {
  return Number(new RegExp(`^${field}:(?:calls=)?(\\d+)`, 'mi').exec(await server.run('INFO everything'))?.[1] ?? 0);
}

const addresses = (servers) => servers.map(({ port }) => ({ host, port }));

export function ofIoredis(name, { Redis, Cluster }) {
  const open = async (t, redis) => {
    defer(t, () => redis.disconnect());
    await new Promise((ready) => redis.on('error', () => {}).once('ready', ready));
    return redis;
  };
  return {
    name,
    single: (t, { port }, options) => open(t, new Redis({ host, port, ...options })),
    sentinel: (t, servers, options) => open(t, new Redis({ name: 'main', sentinels: addresses(servers), ...options })),
    cluster: (t, servers, options) => open(t, new Cluster(addresses(servers), options)),
  };
}

export function ofNodeRedis(name, { createClient, createClientPool, createCluster, createSentinel }) {
  const open = (t, redis) => {
    defer(t, () => void (redis.isOpen && redis.destroy()));
    return redis.on('error', () => {}).connect();
  };
  return {
    name,
    single: (t, { port }, options) => open(t, createClient({ socket: { host, port }, ...options })),
    pool: (t, { port }, options) => open(t, createClientPool({ socket: { host, port } }, options)),
    sentinel: (t, servers, options) =>
      open(t, createSentinel({ name: 'main', sentinelRootNodes: addresses(servers), ...options })),
    cluster: (t, servers, options) =>
      open(t, createCluster({ rootNodes: addresses(servers).map((socket) => ({ socket })), ...options })),
  };
}

export const ioredis = ofIoredis('ioredis', ioredis6);
export const nodeRedis = ofNodeRedis('node-redis', redis6);
export const DRIVERS = [ioredis, nodeRedis];
export const ALL_DRIVERS = [...DRIVERS, ofIoredis('ioredis-5', ioredis5), ofNodeRedis('node-redis-5', redis5)];

/**
 * A proxy for `server`, which a test may replace for later connections.
 * If `cutAfter` is set, the next request that matches runs, but its connection breaks.
 * If `before` is set, each request waits for the promise that this function returns for its bytes.
 * If `beforeReply` is set, it is called with the bytes of each reply.
 * Connections that are made while `replyDelay` is set get their replies that many ms late.
 * After `refuse()`, it takes no new connections.
 * `stall()` holds back what the open connections send, as TCP does after a partition, until its result is called.
 * A connection that is reset meanwhile loses that, and counts in `resets`. The first `spared` connections go on.
 */
export async function startProxy(t, server) {
  const links = new Set();
  const proxy = {
    server,
    resets: 0,
    close() {
      listener.close();
      for (const { client } of links) client.destroy();
    },
    refuse: () => listener.close(),
    stall({ spared = 0 } = {}) {
      const stalled = [...links].slice(spared);
      for (const link of stalled) link.held = [];
      return () => {
        for (const link of stalled) {
          for (const deliver of link.held) deliver();
          link.held = undefined;
        }
      };
    },
  };
  const listener = createServer((client) => {
    const upstream = connect(proxy.server.port, host);
    const link = { client };
    const inOrder = (deliver) => (link.held ? link.held.push(deliver) : deliver());
    let isCut = false;
    let passed;
    links.add(link);
    client.on('data', (bytes) => {
      if (proxy.cutAfter?.test(bytes)) [isCut, proxy.cutAfter] = [true, undefined];
      const pass = () => inOrder(() => upstream.write(bytes));
      if (proxy.before) passed = Promise.all([passed, proxy.before(bytes)]).then(pass);
      else pass();
    });
    const { replyDelay } = proxy;
    const reply = (bytes) => (isCut ? client.destroy() : client.write(bytes));
    upstream.on('data', (bytes) => proxy.beforeReply?.(bytes));
    upstream.on('data', replyDelay ? (bytes) => setTimeout(reply, replyDelay, bytes) : reply);
    client.on('error', ({ code }) => {
      if (code === 'ECONNRESET') proxy.resets++;
      upstream.destroy();
    });
    client.on('close', () => inOrder(() => upstream.end()));
    upstream.on('error', () => {}).on('close', () => client.destroy());
    defer(t, () => upstream.destroy());
  });
  await once(listener.listen(0, host), 'listening');
  defer(t, () => listener.close());
  return Object.assign(proxy, { port: listener.address().port });
}

/** The options with which a driver gives up a command that it has sent. */
export function timeoutOptions(ms) {
  return { commandTimeout: ms, commandOptions: { timeout: ms, rejectInFlight: true } };
}

/** The options with which a driver closes a silent connection. The PINGs keep an idle one open. */
export function socketTimeoutOptions({ port }, ms) {
  // By default, node-redis does not reconnect after this timeout.
  const socket = { host, port, socketTimeout: ms, reconnectStrategy: 50 };
  return { socketTimeout: ms, socket, pingInterval: ms / 4 };
}

/** The warnings that are given until the test ends. */
export function warningsOf(t) {
  const messages = [];
  const record = ({ message }) => messages.push(message);
  process.on('warning', record);
  defer(t, () => process.off('warning', record));
  return messages;
}

/** A scratch project with these packages, and the library as it is built. */
export function projectWith(t, packages) {
  const project = scratch(t);
  writeFileSync(join(project, 'package.json'), '{}');
  const flags = ['--prefer-offline', '--no-audit', '--no-fund', '--legacy-peer-deps'];
  execFileSync('npm', ['install', ...flags, ...packages], { cwd: project, stdio: 'pipe' });
  for (const file of ['package.json', 'dist']) {
    cpSync(join(import.meta.dirname, '..', file), join(project, 'node_modules/lockfence', file), { recursive: true });
  }
  return project;
}
