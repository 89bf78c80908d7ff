// Chooses the sentinel that a node-redis client asks for its primary.
//
// The client believes the first sentinel on its list, even one that is cut off from the others, and has no option to
// change that. But it calls its tracer just before it creates a connection to a sentinel. So the tracer replaces the
// address for that one call. If a later node-redis does it otherwise, the client stays where it is, and the watch still
// keeps locks and writes from the old primary.
import type { Advice } from '../sentinels.js';
import type { Client, ClientOptions } from './client.js';

const CONNECTING = /^(observe: trying to connect to sentinel|transform: creating new sentinel)/;

export interface Traced {
  setTracer(tracer?: { push(message: string): void }): void;
}

interface SentinelCommands {
  sentinelMaster(name: string): Promise<object>;
}

interface ClientClass {
  create(options: ClientOptions): Client & { readonly sentinel: SentinelCommands };
}

export class Steering {
  readonly #redis: Traced;
  #advice?: Advice | undefined;

  constructor(redis: Traced) {
    this.#redis = redis;
  }

  /** `client` is any of the Sentinel client's connections. */
  prefer(client: Client, advice: Advice | undefined): void {
    const push = (message: string) => {
      if (this.#advice && CONNECTING.test(message)) redirectNext(classOf(client), this.#advice);
    };
    if (Boolean(advice) !== Boolean(this.#advice)) this.#redis.setTracer(advice && { push });
    this.#advice = advice;
  }
}

function classOf(client: Client): ClientClass | null {
  let found = client.constructor;
  while (found && !Object.hasOwn(found, 'create')) found = Object.getPrototypeOf(found);
  return found as unknown as ClientClass | null;
}

function redirectNext(Class: ClientClass | null, { sentinel: { host, port }, primary }: Advice): void {
  if (!Class) return;
  const { create } = Class;
  const restore = () => {
    Class.create = create;
  };
  Class.create = (options) => {
    restore();
    const client = Class.create({ ...options, socket: { ...options.socket, host, port } });
    const { sentinel } = client;
    const { sentinelMaster } = sentinel;
    // The sentinel that leads a failover shows the old primary in this command for some seconds more.
    sentinel.sentinelMaster = async (name) => ({
      ...(await sentinelMaster.call(sentinel, name)),
      ip: primary.host,
      port: String(primary.port),
      flags: 'master',
    });
    return client;
  };
  void Promise.resolve().then(restore);
}
