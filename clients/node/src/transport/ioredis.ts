// The adapter for ioredis 5 and later.
import type { Socket } from 'node:net';
import { slotOf } from './cluster.js';
import {
  type Address,
  type Connection,
  connectionBroke,
  type Driver,
  type Emitter,
  isForData,
  KEEP_ALIVE_MS,
  listen,
  nameOf,
  type Ticket,
  type Value,
  type Words,
} from './driver.js';
import { type HostAndPort, SentinelWatch, textOf } from './sentinels.js';
import { openTcp, reset } from './socket.js';
import { codeOf } from './wire.js';

const SENTINEL_PORT = 26_379;
const PING = '*1\r\n$4\r\nPING\r\n';

interface Options extends Address {
  readonly db?: number;
  readonly keyPrefix?: string;
  readonly tls?: object | boolean;
  readonly family?: number;
  readonly Connector?: unknown;
  readonly commandTimeout?: number;
  readonly socketTimeout?: number;
  readonly autoResendUnfulfilledCommands?: boolean;
  /** Of a cluster: the options for its servers. */
  readonly redisOptions?: Options;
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
  toWritable(socket: Socket): string | Buffer;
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
  /** The commands that are sent and not answered. */
  readonly commandQueue?: { readonly length: number };
  readonly condition?: { readonly select: number } | null;
  /** Private. The state to restore after a reconnect, and the commands that wait for it. */
  readonly prevCondition?: { readonly select: number } | null;
  readonly offlineQueue?: { toArray(): { readonly command: { name: string; args: readonly unknown[] } }[] };
  /** Private. The sentinels, and the one that the client asks next. */
  readonly connector?: { readonly sentinelIterator?: { readonly sentinels: readonly Address[]; cursor: number } };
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

function basicsOf(redis: Ioredis): Omit<Driver, 'send' | 'route' | 'connect'> {
  const database = redis.options.db ?? 0;
  const { commandTimeout, socketTimeout } = redis.options.redisOptions ?? redis.options;
  const timeouts = [commandTimeout, socketTimeout].filter((ms) => typeof ms === 'number');
  const plain = plainMethodsOf(redis);
  return {
    name: redis.isCluster ? 'cluster' : nameOf(redis.options, database),
    database,
    prefix: String(redis.options.keyPrefix ?? ''),
    isCluster: redis.isCluster === true,
    timeout: timeouts.length > 0 ? Math.min(...timeouts) : undefined,
    keepsOrder: typeof socketTimeout !== 'number',
    isClosed: () => redis.status === 'end' || (redis.status === 'reconnecting' && redis.manuallyClosing === true),
    onClose: (listener) => listen(redis, 'end', listener),
    hasOwnWays: () => redis.call !== plain?.call || redis.sendCommand !== plain.sendCommand,
    convert: (args) =>
      args.flat().map((arg) => (Buffer.isBuffer(arg) || typeof arg === 'number' ? arg : String(arg ?? ''))),
  };
}

/** The prototype of ioredis's own class, which copies have. A tracer patches this one. */
function plainMethodsOf(object: object): Commander | undefined {
  const parent = Object.getPrototypeOf(object);
  if (!parent) return undefined;
  return plainMethodsOf(parent) ?? (Object.hasOwn(parent, 'duplicate') ? parent : undefined);
}

function serverDriver(redis: Client): Driver {
  const hasOnlyCall = typeof redis.sendCommand !== 'function';
  // `withCommand` skips a `call` that the program has put on the client, and so may name another lock.
  const prefersCall = () => redis.status === 'ready' || redis.call !== Object.getPrototypeOf(redis).call;
  let route: { readonly stream: unknown; readonly database: unknown } | undefined;
  return {
    ...basicsOf(redis),
    // `call` takes part in auto-pipelining, and so keeps its order with the user's commands.
    send: (_, words, ticket) =>
      hasOnlyCall || (prefersCall() && !redis.options.keyPrefix && !isForData(ticket))
        ? redis.call(...words)
        : withCommand(redis, words, (command) => sendWithTicket(redis, command, ticket)),
    // Attempts to reconnect do not count.
    route() {
      const stream = redis.status === 'ready' ? redis.stream : route?.stream;
      const database = databaseOf(redis);
      if (stream !== route?.stream || database !== route?.database) route = { stream, database };
      return route;
    },
    connect: () => connect(redis),
  };
}

/** The database in which the client's next command will run. */
function databaseOf({ status, condition, prevCondition, offlineQueue, options }: Client): number {
  const waiting = status === 'ready' ? undefined : offlineQueue?.toArray();
  const queued = waiting?.findLast(({ command }) => command.name === 'select')?.command.args[0];
  return Number(queued ?? (prevCondition ?? condition)?.select ?? options.db ?? 0);
}

function sentinelDriver(redis: Client, name: string, sentinels: readonly Address[]): Driver {
  const { options } = redis;
  const driver = serverDriver(redis);
  const seeds = sentinels.map((seed) => ({
    ...seed,
    host: seed.host ?? 'localhost',
    port: seed.port ?? SENTINEL_PORT,
  }));
  const translate = (address: HostAndPort) =>
    (typeof options.natMap === 'function' ? options.natMap(textOf(address)) : options.natMap?.[textOf(address)]) ??
    address;
  const reachable = (sentinel: HostAndPort) => (seeds.includes(sentinel) ? sentinel : translate(sentinel));
  const watch = new SentinelWatch({
    name,
    seeds: () => seeds,
    isClosed: driver.isClosed,
    onClose: driver.onClose,
    connectTo: (sentinel) =>
      connect(redis, {
        ...reachable(sentinel),
        sentinels: null,
        db: 0,
        username: options.sentinelUsername,
        password: options.sentinelPassword,
        tls: options.sentinelTLS,
      }),
    translate,
    peer() {
      if (!redis.stream || redis.stream.destroyed) return undefined;
      const { remoteAddress: host, remotePort: port } = redis.stream;
      return host && port ? { host, port } : undefined;
    },
    // `disconnect(true)` would wait for the old primary to close its side.
    move: () => reset(redis.stream),
    prefer(advice) {
      const iterator = redis.connector?.sentinelIterator;
      if (!advice || !iterator || redis.status === 'connecting') return;
      const wanted = textOf(reachable(advice.sentinel));
      const index = iterator.sentinels.findIndex(({ host, port = SENTINEL_PORT }) => `${host}:${port}` === wanted);
      if (index >= 0) iterator.cursor = index;
    },
  });
  const hosts = sentinels.map(({ host, port = SENTINEL_PORT }) => `${host}:${port}`.toLowerCase());
  return {
    ...driver,
    name: `${name}@${hosts.sort().join()}/${driver.database}`,
    isAtPrimary: (onceItIs) => options.role !== 'master' || watch.isAtPrimary(onceItIs),
    route: () => `${watch.route}/${databaseOf(redis)}`,
    // Goes straight to the client's server: a copy would ask the sentinels in turn, and one of them may hang.
    connect() {
      const { address } = watch;
      if (!address) throw new Error('the client is not connected to the primary');
      const tls = options.enableTLSForSentinelMode ? options.tls : undefined;
      return connect(redis, { sentinels: null, host: address.host, port: address.port, tls });
    },
  };
}

function clusterDriver(redis: Cluster): Driver {
  // ioredis does not know the keys of a module's commands, and would ask any server.
  const routed = (key: string, command: Command) => Object.assign(command, { getSlot: () => slotOf(key) });
  const route = (key: string) => redis.slots[slotOf(key)]?.[0];
  return {
    ...basicsOf(redis),
    send: (key, words, ticket) =>
      withCommand(redis, words, (command) => sendWithTicket(redis, routed(key, command), ticket)),
    route,
    refresh: () => redis.status === 'ready' && redis.refreshSlotsCache(),
    connect(key) {
      const address = route(key);
      const node = redis.nodes().find(({ options }) => `${options.host}:${options.port}` === address);
      if (!node) throw new Error('the client knows no server for this key');
      return connect(node);
    },
  };
}

/** Gives `send` a command of the client's own version of ioredis, without a key prefix: `call` builds it for a stand-in. */
function withCommand(redis: Ioredis, [name, ...args]: Words, send: Commander['sendCommand']): Promise<unknown> {
  const standIn: Commander = Object.create(redis, { options: { value: {} }, sendCommand: { value: send } });
  return Object.getPrototypeOf(redis).call.call(standIn, name, args);
}

/** After a reconnect, ioredis writes all queued and open commands. A PING takes the place of one that must not run. */
function sendWithTicket(redis: Ioredis, command: Command, ticket: Ticket): Promise<unknown> {
  const { toWritable, reject: fail } = command;
  // Without resending, ioredis 5 drops open commands and never settles them.
  const isSentOnce = ticket.kind === 'write' || redis.options.autoResendUnfulfilledCommands === false;
  command.toWritable = (socket) => {
    if (ticket.aborted || ticket.socket) {
      fail.call(command, connectionBroke());
      return PING;
    }
    if (isSentOnce) ticket.socket = socket;
    return toWritable.call(command, socket);
  };
  const answer = redis.sendCommand(command);
  // A cluster has replaced `reject` by now, to follow redirections. A command that was redirected has not run.
  const { reject } = command;
  command.reject = (error) => {
    const code = codeOf(error);
    if (code !== undefined && code !== 'PARTIAL') ticket.socket = undefined;
    reject.call(command, error);
  };
  return answer;
}

function connect(redis: Client, overrides: Options & Record<string, unknown> = {}): Connection {
  const { host, port, path, family, tls, Connector } = { ...redis.options, ...overrides };
  const tcp = tls && !Connector ? openTcp({ host, port, path, family, ...Object(tls) }) : undefined;
  const copy = redis.duplicate({
    db: databaseOf(redis),
    keyPrefix: '',
    connectTimeout: 0,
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
    ...(tcp && { tls: { ...Object(tls), socket: tcp } }),
  });
  /** It says more than the commands' "Connection is closed". */
  let failure: unknown;
  let refusedSelect: unknown;
  copy.on('error', (error) => {
    failure = error;
    // ioredis would go on in database 0.
    if (Object(error).command?.name === 'select') refusedSelect = error;
  });
  copy.on('connect', () => copy.stream?.unref());
  const explain = (error: unknown) => Promise.reject(codeOf(error) === undefined ? (failure ?? error) : error);
  return {
    send: (words) => (refusedSelect ? Promise.reject(refusedSelect) : copy.call(...words).catch(explain)),
    isClosed: () => copy.status === 'end' || copy.stream?.destroyed === true,
    close() {
      if (copy.commandQueue?.length) reset(tcp ?? copy.stream);
      copy.disconnect();
      // `disconnect` alone waits for the server, or for the connection to be made.
      copy.stream?.destroy();
      tcp?.destroy();
    },
  };
}
