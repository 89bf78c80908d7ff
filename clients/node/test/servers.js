// Servers with the module for tests, on free ports of 127.0.0.1. They end with the process that started them.
import { execFileSync, spawn } from 'node:child_process';
import { mkdtempSync, rmSync, statSync, writeFileSync } from 'node:fs';
import { createServer } from 'node:net';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { setTimeout as sleep } from 'node:timers/promises';
import { fileURLToPath } from 'node:url';
import { createClient } from 'redis';

const target = process.env.CARGO_TARGET_DIR ?? fileURLToPath(new URL('../../../target', import.meta.url));
const built = (file) => statSync(file, { throwIfNoEntry: false })?.mtimeMs ?? 0;

/** The module: LOCKFENCE_MODULE, or the latest build. */
export const MODULE =
  process.env.LOCKFENCE_MODULE ??
  ['release', 'debug']
    .map((profile) => join(target, profile, 'liblockfence.so'))
    .sort((a, b) => built(b) - built(a))[0];
if (!built(MODULE)) throw new Error(`no module at ${MODULE}: run "cargo build" in the top folder`);

// Ends the server when its standard input is closed: this happens when the test's process ends or is killed.
// The shell outlasts the server, so that its port and its folder are free after `stop`.
const KEEPER = '"$@" & read -r _; kill -9 $!; wait 2>/dev/null';

/** Starts a server, with more `lines` in its configuration. */
export async function startServer({ port, lines = [], isSentinel = false, hasModule = true } = {}) {
  port ??= await freePort();
  const folder = mkdtempSync(join(tmpdir(), 'lockfence-'));
  const file = join(folder, 'redis.conf');
  const settings = [`port ${port}`, 'bind 127.0.0.1', `dir ${folder}`, ...lines];
  if (!isSentinel) settings.push('save ""', ...(hasModule ? [`loadmodule ${MODULE}`] : []));
  if (lines.includes('cluster-enabled yes')) settings.push(`cluster-port ${await freePort()}`, ...busWaiver());
  writeFileSync(file, settings.join('\n'));
  const words = ['redis-server', file, ...(isSentinel ? ['--sentinel'] : [])];
  const keeper = spawn('sh', ['-c', KEEPER, 'sh', ...words], { stdio: ['pipe', 'pipe', 'inherit'] });
  let log = '';
  keeper.stdout.on('data', (text) => (log += text));

  const admin = createClient({ url: `redis://127.0.0.1:${port}`, socket: { reconnectStrategy: 20 } });
  admin.on('error', () => {});
  if (!(await Promise.race([admin.connect(), sleep(60_000, false, { ref: false })])))
    throw new Error(`the server did not start:\n${log}`);
  const pid = Number(/process_id:(\d+)/.exec(await admin.info('server'))[1]);
  return {
    port,
    url: `redis://127.0.0.1:${port}`,
    /** Runs a command, given as one string. */
    run: (command) => admin.sendCommand(command.split(' ')),
    freeze: () => process.kill(pid, 'SIGSTOP'),
    thaw: () => process.kill(pid, 'SIGCONT'),
    async stop() {
      if (keeper.stdin.writableEnded) return;
      admin.destroy();
      keeper.stdin.end();
      await new Promise((done) => keeper.once('exit', done));
      rmSync(folder, { recursive: true, force: true });
    },
  };
}

/** From Redis 8.12, a cluster node without TLS starts only with this line. Other servers reject it. */
function busWaiver() {
  const [, version = ''] = /^Redis server v=(\S+)/.exec(execFileSync('redis-server', ['--version'])) ?? [];
  return version.localeCompare('8.12', 'en', { numeric: true }) >= 0 ? ['cluster-bus-port-protected-mode no'] : [];
}

/** Two servers that share the slots of a cluster. */
export async function startCluster() {
  const lines = ['cluster-enabled yes', 'cluster-node-timeout 2000'];
  const [a, b] = await Promise.all([startServer({ lines }), startServer({ lines })]);
  await a.run('CLUSTER ADDSLOTSRANGE 0 8191');
  await b.run('CLUSTER ADDSLOTSRANGE 8192 16383');
  await meet(a, b);
  for (const server of [a, b]) while (!(await server.run('CLUSTER INFO')).includes('cluster_state:ok')) await sleep(20);
  return [a, b];
}

/** Joins two servers of a cluster. */
export async function meet(one, other) {
  const { 'cluster-port': bus } = await other.run('CONFIG GET cluster-port');
  await one.run(`CLUSTER MEET 127.0.0.1 ${other.port} ${bus}`);
}

/** A primary, and a sentinel that knows it as "main". */
export async function startSentinel() {
  const primary = await startServer();
  const lines = [`sentinel monitor main 127.0.0.1 ${primary.port} 1`];
  const sentinel = await startServer({ lines, isSentinel: true });
  return [primary, sentinel];
}

// Below the ports that the system gives to connections, which could take one while its server starts or restarts.
const FIRST_PORT = 7500;
const PORTS = 1500;

/** A port for as long as this process lives. To keep other tests off it, the process listens on its twin. */
export async function freePort() {
  for (let port = FIRST_PORT; port < FIRST_PORT + PORTS; port++) {
    const probe = (await listenOn(port + PORTS)) && (await listenOn(port));
    if (probe) return new Promise((resolve) => probe.close(() => resolve(port)));
  }
  throw new Error('no port is free');
}

/** Resolves with undefined if the port is taken. */
function listenOn(port) {
  return new Promise((resolve) => {
    const listener = createServer((socket) => socket.destroy()).unref();
    listener.on('error', () => resolve()).listen(port, '127.0.0.1', () => resolve(listener));
  });
}
