// The adapter for a Sentinel client of node-redis.
import { type Connection, connectionBroke, type Driver, ignore, type Ticket, type Words } from '../driver.js';
import { type HostAndPort, SentinelWatch, textOf } from '../sentinels.js';
import { codeOf } from '../wire.js';
import {
  argsOf,
  type Base,
  basicsOf,
  type Client,
  type ClientOptions,
  type CommandOptions,
  ON_PRIMARY,
  optionsOf,
} from './client.js';
import { Copy } from './copy.js';

export interface Sentinel extends Base {
  readonly commandOptions?: CommandOptions;
  getMasterNode(): HostAndPort | undefined;
  getSentinelNode(): HostAndPort | undefined;
  setTracer(tracer?: { push(message: string): void }): void;
  duplicate?(): SentinelOptions;
  _execute<T>(isReadonly: boolean, task: (client: Client) => T): Promise<Awaited<T>>;
}

interface SentinelOptions {
  readonly name?: string;
  readonly sentinelRootNodes?: readonly HostAndPort[];
  readonly nodeClientOptions?: ClientOptions;
  readonly sentinelClientOptions?: ClientOptions;
  readonly nodeAddressMap?: Record<string, HostAndPort> | ((address: string) => HostAndPort | undefined);
}

const ANONYMOUS = { username: undefined, password: undefined, credentialsProvider: undefined };
/** What node-redis traces before it asks a sentinel. */
const ASKING = 'observe: trying to connect to sentinel: ';

export function sentinelDriver(redis: Sentinel): Driver {
  const options = optionsOfClient(redis);
  const { commandOptions } = redis;
  const basics = basicsOf(redis, options?.nodeClientOptions?.socket, commandOptions);

  let template: Promise<Client> | undefined;
  /** A connection with the options for the primary, or with those that `change` makes of them. */
  const copy = ({ host, port }: HostAndPort, change: (own: ClientOptions) => ClientOptions) => {
    template ??= redis._execute(ON_PRIMARY, (client) => client);
    template.catch(() => {
      template = undefined;
    });
    return new Copy(
      template.then((client) => {
        const overrides = change(client.options ?? {});
        return { client, overrides: { ...overrides, socket: { ...overrides.socket, host, port } } };
      }),
    );
  };
  const translate = (address: HostAndPort) => {
    const map = options?.nodeAddressMap;
    return (typeof map === 'function' ? map(textOf(address)) : map?.[textOf(address)]) ?? address;
  };
  const forSentinel = { database: 0, commandOptions: undefined };
  const watch = new SentinelWatch({
    name: options?.name,
    seeds: () => options?.sentinelRootNodes ?? [redis.getSentinelNode() ?? []].flat(),
    connectTo: (sentinel) =>
      options
        ? copy(translate(sentinel), () => ({ ...ANONYMOUS, ...options.sentinelClientOptions, ...forSentinel }))
        : withLoginIfNeeded((login) => copy(sentinel, ({ socket }) => ({ ...login, socket, ...forSentinel }))),
    translate,
    peer: () => redis.getMasterNode(),
    move: () => void rediscover(redis).catch(ignore),
    avoid: avoider(redis),
    isClosed: basics.isClosed,
    onClose: basics.onClose,
  });
  return {
    ...basics,
    name: 'sentinel',
    send: (_, words, ticket) => send(redis, words, ticket),
    isAtPrimary: (onceItIs) => watch.isAtPrimary(onceItIs),
    route: () => watch.route,
    connect() {
      const { address } = watch;
      if (!address) throw new Error('the client is not connected to the primary');
      return copy(address, ({ socket }) => ({ socket, commandOptions }));
    },
  };
}

/** node-redis 6 passes the options to its constructor to duplicate a client. node-redis 5 never shows them. */
function optionsOfClient(redis: Sentinel): SentinelOptions | undefined {
  const keepOptions = new Proxy(Object, { construct: (_, [options]) => options });
  return redis.duplicate?.call(Object.create(Object.create(redis, { constructor: { value: keepOptions } })));
}

/** Without the options for the sentinels, the primary's login is the best guess if they want one. */
function withLoginIfNeeded(connect: (login: object) => Connection): Connection {
  const anonymous = connect(ANONYMOUS);
  let connection = anonymous;
  let isClosed = false;
  return {
    send: (words) =>
      connection.send(words).catch((error) => {
        if (codeOf(error) !== 'NOAUTH' || isClosed) throw error;
        if (connection === anonymous) connection = connect({});
        return connection.send(words);
      }),
    isClosed: () => connection.isClosed(),
    close() {
      isClosed = true;
      anonymous.close();
      connection.close();
    },
  };
}

/** The client runs a task again after READONLY, and if the connection breaks. */
function send(redis: Sentinel, words: Words, ticket: Ticket): Promise<unknown> {
  let failure: unknown;
  return redis._execute(ON_PRIMARY, async (client) => {
    if (failure && ticket.kind === 'write' && codeOf(failure) !== 'READONLY') throw connectionBroke(failure);
    try {
      return await client.sendCommand(argsOf(words), optionsOf(ticket, redis.commandOptions));
    } catch (error) {
      failure = error;
      throw error;
    }
  });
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

/**
 * The client believes the first sentinel that answers, and has no option to change that. But it goes on to the next one
 * if its tracer throws. If that ever fails, the client stays, and the watch keeps locks and writes from the old primary.
 */
function avoider(redis: Sentinel): (sentinels: readonly HostAndPort[]) => void {
  let avoided: string[] = [];
  const push = (message: string) => {
    const sentinel = message.startsWith(ASKING) && message.slice(ASKING.length);
    if (sentinel && avoided.includes(sentinel))
      throw new Error(`lockfence skips the sentinel ${sentinel}, which does not name the latest primary`);
  };
  return (sentinels) => {
    if (avoided.length === 0 && sentinels.length > 0) {
      redis.on('error', ignore); // The client emits the tracer's error.
      redis.setTracer({ push });
    } else if (avoided.length > 0 && sentinels.length === 0) {
      redis.setTracer(undefined);
      redis.off('error', ignore);
    }
    avoided = sentinels.map(textOf);
  };
}
