// The adapter for ioredis 5 and later.
import type { Socket } from 'node:net';
import { ClusterWatch, slotOf } from './cluster.js';
import {
  type Address,
  type Connection,
  type Driver,
  type Emitter,
  ignore,
  KEEP_ALIVE_MS,
  listen,
  nameOf,
  type Value,
  type Words,
} from './driver.js';
import { type HostAndPort, SentinelWatch } from './sentinels.js';
import { codeOf } from './wire.js';

const SENTINEL_PORT = 26_379;
const PING = '*1\r\n$4\r\nPING\r\n';

interface Options extends Address {
  readonly db?: number;
  readonly keyPrefix?: string;
  readonly tls?: object;
  readonly role?: string;
  readonly name?: string;
  readonly sentinels?: readonly Address[] | null;
  readonly sentinelUsername?: string;
  readonly sentinelPassword?: string;
  readonly sentinelTLS?: object;
  readonly enableTLSForSentinelMode?: boolean;
  readonly natMap?: Record<string, HostAndPort> | ((address: string) => HostAndPort | null);
}

interface Command {
  getSlot(): number;
  toWritable(socket: object): string | Buffer;
  reject(error: Error): void;
}

interface Commander extends Emitter {
  readonly options: Options;
  readonly status: string;
  /** Private. ioredis 5 shows in no other way that it was closed between two tries to connect. */
  readonly manuallyClosing?: boolean;
  call(command: string, ...args: (Value | Value[])[]): Promise<unknown>;
  sendCommand(command: Command): Promise<unknown>;
}

interface Client extends Commander {
  readonly isCluster?: false;
  readonly stream?: Socket;
  readonly condition?: { readonly select: number } | null;
  duplicate(options: object): Client;
  disconnect(): void;
}

interface Cluster extends Commander {
  readonly isCluster: true;
  readonly slots: readonly (readonly string[])[];
  nodes(): Client[];
  refreshSlotsCache(): void;
}

export type Ioredis = Client | Cluster;

export function ioredisDriver(redis: Ioredis): Driver {
  if (redis.isCluster) return clusterDriver(redis);
  const { name, sentinels } = redis.options;
  return name && sentinels ? sentinelDriver(redis, name, sentinels) : serverDriver(redis);
}

function basicsOf(redis: Ioredis): Omit<Driver, 'send' | 'sendOnce' | 'route' | 'connect'> {
  const database = redis.options.db ?? 0;
  return {
    name: redis.isCluster ? 'cluster' : nameOf(redis.options, database),
    database,
    prefix: String(redis.options.keyPrefix ?? ''),
    isCluster: redis.isCluster === true,
    isClosed: () => redis.status === 'end' || (redis.status === 'reconnecting' && redis.manuallyClosing === true),
    onClose: (listener) => listen(redis, 'end', listener),
  };
}

function serverDriver(redis: Client): Driver {
  const commandOf = commandMaker(redis);
  return {
    ...basicsOf(redis),
    send: redis.options.keyPrefix
      ? (_, words) => redis.sendCommand(commandOf(words))
      : (_, words) => redis.call(...words),
    sendOnce: (_, words) => sendOnce(redis, commandOf(words)),
    route: () => redis.stream,
    connect: () => connect(redis),
  };
}

function sentinelDriver(redis: Client, name: string, sentinels: readonly Address[]): Driver {
  const { options } = redis;
  const driver = serverDriver(redis);
  const watch = new SentinelWatch({
    name,
    sentinels,
    isClosed: driver.isClosed,
    onClose: driver.onClose,
    connectTo: (sentinel) =>
      connect(redis, {
        host: undefined,
        ...sentinel,
        port: sentinel.port ?? SENTINEL_PORT,
        sentinels: null,
        db: 0,
        username: options.sentinelUsername,
        password: options.sentinelPassword,
        tls: options.sentinelTLS,
      }),
    translate(address) {
      const text = `${address.host}:${address.port}`;
      return (typeof options.natMap === 'function' ? options.natMap(text) : options.natMap?.[text]) ?? address;
    },
    peer() {
      if (!redis.stream || redis.stream.destroyed) return undefined;
      const { remoteAddress: host, remotePort: port } = redis.stream;
      return host && port ? { host, port } : undefined;
    },
    // `disconnect(true)` would wait for the old primary to close its side.
    reconnect: () => redis.stream?.destroy(),
  });
  const watched = <T>(result: T): T => {
    if (options.role === 'master') watch.use();
    return result;
  };
  const hosts = sentinels.map(({ host, port = SENTINEL_PORT }) => `${host}:${port}`.toLowerCase());
  return {
    ...driver,
    name: `${name}@${hosts.sort().join()}/${driver.database}`,
    send: (key, words) => watched(driver.send(key, words)),
    sendOnce: (key, words) => watched(driver.sendOnce(key, words)),
    // Goes straight to the client's server: a copy would ask the sentinels in turn, and one of them may hang.
    connect() {
      const { address } = watch;
      if (!address) throw new Error('the client is not connected');
      const tls = options.enableTLSForSentinelMode ? options.tls : undefined;
      return connect(redis, { sentinels: null, host: address.host, port: address.port, tls });
    },
  };
}

function clusterDriver(redis: Cluster): Driver {
  const watch = new ClusterWatch(() => redis.status === 'ready' && redis.refreshSlotsCache());
  const commandOf = commandMaker(redis);
  // ioredis does not know the keys of a module's commands, and would ask any server.
  const routed = (key: string, words: Words) => Object.assign(commandOf(words), { getSlot: () => slotOf(key) });
  const route = (key: string) => redis.slots[slotOf(key)]?.[0];
  return {
    ...basicsOf(redis),
    send: (key, words) => watch.watch(key, redis.sendCommand(routed(key, words))),
    sendOnce: (key, words) => watch.watch(key, sendOnce(redis, routed(key, words))),
    route,
    connect(key) {
      const address = route(key);
      const node = redis.nodes().find(({ options }) => `${options.host}:${options.port}` === address);
      if (!node) throw new Error('the client knows no server for this key');
      return connect(node);
    },
  };
}

/** Makes commands of the client's own version of ioredis, without a key prefix: `call` builds them for a stand-in. */
function commandMaker(redis: Ioredis): (words: Words) => Command {
  let made: Command;
  const standIn: Commander = Object.create(redis, {
    options: { value: {} },
    sendCommand: {
      value(command: Command) {
        made = command;
      },
    },
  });
  return ([name, ...args]) => {
    void standIn.call(name, args);
    return made;
  };
}

/** After a reconnect, ioredis writes open commands again. This one then fails, and a PING takes its place. */
function sendOnce(redis: Ioredis, command: Command): Promise<unknown> {
  const { toWritable, reject: fail } = command;
  let mayHaveRun = false;
  command.toWritable = (socket) => {
    if (mayHaveRun) {
      fail.call(command, new Error('the connection broke: the commands may or may not have run'));
      return PING;
    }
    mayHaveRun = true;
    return toWritable.call(command, socket);
  };
  const answer = redis.sendCommand(command);
  // A cluster has replaced `reject` by now, to follow redirections. A command that was redirected has not run.
  const { reject } = command;
  command.reject = (error) => {
    if (codeOf(error) !== undefined) mayHaveRun = false;
    reject.call(command, error);
  };
  return answer;
}

function connect(redis: Client, overrides: object = {}): Connection {
  const copy = redis.duplicate({
    db: redis.condition?.select ?? redis.options.db,
    keyPrefix: '',
    commandTimeout: undefined,
    socketTimeout: undefined,
    disconnectTimeout: 0,
    enableOfflineQueue: true,
    enableReadyCheck: false,
    enableAutoPipelining: false,
    retryStrategy: null,
    reconnectOnError: null,
    keepAlive: KEEP_ALIVE_MS,
    ...overrides,
  });
  copy.on('error', ignore); // The command fails, too.
  copy.on('connect', () => copy.stream?.unref());
  return {
    send: (words) => copy.call(...words),
    close() {
      copy.disconnect();
      // `disconnect` alone waits for the server, or for the connection to be made.
      copy.stream?.destroy();
    },
  };
}
