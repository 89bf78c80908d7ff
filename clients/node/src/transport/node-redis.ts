// The adapter for node-redis 5 and later. Members with an underscore are not public: node-redis has no others for them.
import { setImmediate } from '../builtins.js';
import { AnnouncementWatch } from './announcements.js';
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
  type Words,
} from './driver.js';

type Args = (string | Buffer)[];

/** The value of `isReadonly` that selects the primary. */
const ON_PRIMARY = false;

interface Base extends Emitter {
  readonly isOpen: boolean;
  readonly _keyPrefix?: string | Buffer;
}

interface Client extends Base {
  readonly options?: { readonly socket?: Address; readonly database?: number };
  readonly socketEpoch: number;
  sendCommand(args: Args, options?: object): Promise<unknown>;
  duplicate(options: object): Client;
  connect(): Promise<unknown>;
  subscribe(channel: string, listener: (message: string) => void): Promise<void>;
  unref(): void;
  destroy(): void;
}

interface Pool extends Base {
  sendCommand(args: Args): Promise<unknown>;
  execute<T>(task: (client: Client) => T): Promise<T>;
}

interface Sentinel extends Base {
  readonly commandOptions?: object;
  sendCommand(isReadonly: boolean, args: Args): Promise<unknown>;
  getMasterNode(): Address | undefined;
  _execute<T>(isReadonly: boolean, task: (client: Client) => T): Promise<T>;
}

interface ClusterNode {
  readonly address: string;
}

interface Cluster extends Base {
  readonly slots: readonly { readonly master: ClusterNode }[];
  readonly masters: readonly ClusterNode[];
  readonly replicas: readonly ClusterNode[];
  readonly _slots: { rediscover(startWith: Client): Promise<void> };
  sendCommand(key: string, isReadonly: boolean, args: Args): Promise<unknown>;
  nodeClient(node: ClusterNode): Client | Promise<Client>;
}

export type NodeRedis = Client | Pool | Sentinel | Cluster;

export function nodeRedisDriver(redis: NodeRedis): Driver {
  if ('nodeClient' in redis) return clusterDriver(redis);
  if ('getMasterNode' in redis) return sentinelDriver(redis);
  return 'execute' in redis ? poolDriver(redis) : serverDriver(redis);
}

function basicsOf(redis: NodeRedis, send: Driver['send']): Omit<Driver, 'name' | 'route' | 'connect'> {
  return {
    database: 0,
    prefix: String(redis._keyPrefix ?? ''),
    isCluster: false,
    isClosed: () => redis.isOpen === false,
    onClose: (listener) => listen(redis, 'end', listener),
    send,
    sendOnce: send,
  };
}

function serverDriver(redis: Client): Driver {
  const { socket = {}, database = 0 } = redis.options ?? {};
  return {
    ...basicsOf(redis, (_, words) => redis.sendCommand(argsOf(words))),
    name: nameOf(socket, database),
    database,
    route: () => redis.socketEpoch,
    connect: () => new Copy(redis),
  };
}

function poolDriver(redis: Pool): Driver {
  return {
    ...basicsOf(redis, (_, words) => redis.sendCommand(argsOf(words))),
    name: 'pool',
    route: () => redis,
    connect: () => new Copy(redis.execute((client) => client)),
  };
}

function sentinelDriver(redis: Sentinel): Driver {
  const primary = () => redis._execute(ON_PRIMARY, (client) => client);
  const route = () => {
    const address = redis.getMasterNode();
    return address && `${address.host}:${address.port}`;
  };
  const watch = new AnnouncementWatch({
    primary: route,
    subscribe(channel, listener) {
      const copy = new Copy(primary());
      copy.subscribe(channel, listener).catch(ignore); // The channel may be forbidden.
      return () => copy.close();
    },
    rediscover: () => void rediscover(redis).catch(ignore),
  });
  return {
    ...basicsOf(redis, (_, words) => {
      watch.use();
      return redis.sendCommand(ON_PRIMARY, argsOf(words));
    }),
    name: 'sentinel',
    // The Sentinel client repeats a command if the connection breaks. The primary's own client does not.
    sendOnce: async (_, words) => (await primary()).sendCommand(argsOf(words), redis.commandOptions),
    route,
    connect: () => new Copy(primary()),
  };
}

/** The client asks a sentinel when a task fails with READONLY, and then runs the task again. */
function rediscover(redis: Sentinel): Promise<void> {
  let hasFailed = false;
  return redis._execute(ON_PRIMARY, () => {
    if (hasFailed) return;
    hasFailed = true;
    throw new Error('READONLY the sentinels name another primary');
  });
}

function clusterDriver(redis: Cluster): Driver {
  const primaryOf = (key: string) => redis.slots[slotOf(key)]?.master;
  const refresh = async (key: string) => {
    const suspect = primaryOf(key)?.address;
    const others = [...redis.masters, ...redis.replicas].filter(({ address }) => address !== suspect);
    const other = others[Math.floor(Math.random() * others.length)];
    if (!other || !redis.isOpen) return;
    const client = await redis.nodeClient(other);
    // Only one discovery runs at a time, so it must not begin at a server that hangs.
    await client.sendCommand(['PING']).catch(ignore);
    if (redis.isOpen) await redis._slots.rediscover(client);
  };
  const watch = new ClusterWatch((key) => void refresh(key).catch(ignore));
  return {
    ...basicsOf(redis, (key, words) => watch.watch(key, redis.sendCommand(key, ON_PRIMARY, argsOf(words)))),
    name: 'cluster',
    isCluster: true,
    route: (key) => primaryOf(key)?.address,
    connect(key) {
      const primary = primaryOf(key);
      if (!primary) throw new Error('the client knows no server for this key');
      return new Copy(redis.nodeClient(primary));
    },
  };
}

function argsOf(words: Words): Args {
  return words.map((word) => (typeof word === 'number' ? String(word) : word));
}

/** Another connection to the server of a client. */
class Copy implements Connection {
  readonly #ready: Promise<Client>;
  /** Set once there is a socket: if node-redis 5 is closed earlier, the socket stays open. */
  #connected?: Client;
  #isClosed = false;

  constructor(original: Client | Promise<Client>) {
    this.#ready = Promise.resolve(original).then((client) => this.#open(client));
    this.#ready.catch(ignore);
  }

  async send(words: Words): Promise<unknown> {
    const client = await this.#ready;
    if (this.#isClosed) throw new Error('the connection is closed');
    return client.sendCommand(argsOf(words));
  }

  async subscribe(channel: string, listener: (message: string) => void): Promise<void> {
    await (await this.#ready).subscribe(channel, listener);
  }

  close(): void {
    this.#isClosed = true;
    if (this.#connected?.isOpen) this.#connected.destroy();
  }

  async #open(original: Client): Promise<Client> {
    if (this.#isClosed) throw new Error('the connection is closed');
    const client = original.duplicate({
      commandOptions: { timeout: undefined },
      clientSideCache: undefined,
      pingInterval: undefined,
      socket: {
        ...original.options?.socket,
        socketTimeout: undefined,
        reconnectStrategy: false,
        keepAlive: true,
        keepAliveInitialDelay: KEEP_ALIVE_MS,
      },
    });
    client.on('error', ignore); // The command fails, too.
    client.on('connect', () => {
      this.#connected = client;
      if (this.#isClosed) setImmediate(() => this.close());
    });
    client.unref();
    await client.connect();
    return client;
  }
}
