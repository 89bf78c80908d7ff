// What tests share. All that is opened with a test's context is closed after it.
import assert from 'node:assert/strict';
import { once } from 'node:events';
import { mkdtempSync, rmSync } from 'node:fs';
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
function defer(t, cleanup) {
  if (!cleanups.has(t)) {
    cleanups.set(t, []);
    t.after(async () => {
      for (const run of cleanups.get(t)) await run();
    });
  }
  cleanups.get(t).unshift(cleanup);
}

export function scratch(t) {
  const folder = mkdtempSync(join(tmpdir(), 'lockfence-'));
  defer(t, () => rmSync(folder, { recursive: true }));
  return folder;
}

export async function serve(t, options) {
  const server = await startServer(options);
  defer(t, () => server.stop());
  return server;
}

export async function waitersAt(servers, name) {
  const infos = await Promise.all([servers].flat().map((server) => server.run(`LOCK.INFO ${name}`)));
  return infos.reduce((sum, info) => sum + (info?.waiters ?? 0), 0);
}

/** A number in INFO. Of a command's statistics, its calls. */
export async function stat(server, field) {
  return Number(new RegExp(`^${field}:(?:calls=)?(\\d+)`, 'mi').exec(await server.run('INFO all'))?.[1] ?? 0);
}

const addresses = (servers) => servers.map(({ port }) => ({ host, port }));

function ofIoredis(name, { Redis, Cluster }) {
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

function ofNodeRedis(name, { createClient, createCluster, createSentinel }) {
  const open = (t, redis) => {
    defer(t, () => void (redis.isOpen && redis.destroy()));
    return redis.on('error', () => {}).connect();
  };
  return {
    name,
    single: (t, { port }, options) => open(t, createClient({ socket: { host, port }, ...options })),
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

/** A proxy for a server. If `cutAfter` is set, the next request that matches runs, but its connection breaks. */
export async function startProxy(t, server) {
  const proxy = {};
  const listener = createServer((client) => {
    const upstream = connect(server.port, host);
    let isCut = false;
    client.on('data', (bytes) => {
      if (proxy.cutAfter?.test(bytes)) [isCut, proxy.cutAfter] = [true, undefined];
      upstream.write(bytes);
    });
    upstream.on('data', (bytes) => (isCut ? client.destroy() : client.write(bytes)));
    client.on('error', () => {}).on('close', () => upstream.destroy());
    upstream.on('error', () => {}).on('close', () => client.destroy());
  });
  await once(listener.listen(0, host), 'listening');
  defer(t, () => listener.close());
  return Object.assign(proxy, { port: listener.address().port });
}
