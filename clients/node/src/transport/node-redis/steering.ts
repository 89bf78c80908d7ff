// Chooses the sentinel that a node-redis client asks for its primary.
//
// The client believes the first sentinel on its list, even one that is cut off from the others, and has no option to
// change that. So this wraps two methods of the client's inner object: `observe` asks a sentinel, and `transform` then
// connects. Both create their connections before their first `await`. This is tested with node-redis 5.12 to 6.4. If a
// later version differs, it warns. The client stays where it is, and the watch still keeps locks and writes from the old primary.
import { EventEmitter } from '../../builtins.js';
import { warnOfDriver } from '../../warnings.js';
import { ignore, intercept } from '../driver.js';
import type { Advice } from '../sentinels.js';
import { type Client, type ClientOptions, SLOW_FAILOVER } from './client.js';

export interface Steered {
  readonly _self: Steered;
  getMasterNode(): unknown;
}

/** How a client asks its sentinels for the primary. */
export interface Question {
  readonly name: string;
  readonly options: ClientOptions;
}

type Create = (options: ClientOptions & { readonly modules?: object }) => object;

const steerings = new WeakMap<Steered, Steering>();

export class Steering {
  #advice: Advice | undefined;
  readonly #inner: object;
  readonly #Class: { create: Create; factory(options: ClientOptions): Create };
  readonly #PrimaryClass: new (
    options: ClientOptions,
  ) => Client;

  private constructor(redis: Steered, client: Client) {
    this.#inner = innerOf(redis);
    for (const name of ['observe', 'transform']) if (!(name in this.#inner)) throw new Error(`there is no ${name}`);
    this.#PrimaryClass = Object(client.constructor);
    let Class = Object(client.constructor);
    while (!Object.hasOwn(Class, 'create')) Class = Object.getPrototypeOf(Class);
    this.#Class = Class;
    intercept(this.#inner, 'transform', (_, proceed) => this.#steer(proceed));
    intercept(this.#inner, 'observe', async (_, proceed: () => Promise<{ masterData: object }>) => {
      const observed = await this.#steer(proceed);
      if (!this.#advice) return observed;
      // The sentinel that leads a failover shows the old primary for some seconds more.
      const { host: ip, port } = this.#advice.primary;
      return { ...observed, masterData: { ...observed.masterData, ip, port: String(port), flags: 'master' } };
    });
  }

  /** `client` is a connection of `redis` to its primary. All views of a client share one steering. */
  static of({ _self: redis }: Steered, client: Client): Steering {
    try {
      const steering = steerings.get(redis) ?? new Steering(redis, client);
      steerings.set(redis, steering);
      return steering;
    } catch (error) {
      warnOfDriver('node-redis', 'RedisSentinelInternal', SLOW_FAILOVER);
      throw error;
    }
  }

  prefer(advice: Advice | undefined): void {
    this.#advice = advice;
  }

  /** Makes the client ask a dummy sentinel. The dummy never answers, so the client changes nothing. */
  overhear(): Promise<Question> {
    return new Promise((resolve, reject) => {
      const create: Create = (options) => {
        const ask = (name: string) => new Promise(() => resolve({ name, options }));
        const sentinel = { sentinelSentinels: ask, sentinelMaster: ask, sentinelReplicas: ask };
        return { sentinel, on: ignore, connect: ignore, _setIdentity: ignore };
      };
      const { observe } = Object.getPrototypeOf(this.#inner);
      replacing(this.#Class, 'create', create, () => observe.call(this.#inner).catch(reject));
    });
  }

  #steer<T>(proceed: () => T): T {
    const address = this.#advice?.sentinel;
    if (!address) return proceed();
    // node-redis builds a class for each address, and holds all commands back meanwhile. That work is most of a move on
    // a busy machine, so these connections reuse the classes that exist.
    const create: Create = (options) =>
      'sentinel' in Object(options.modules)
        ? this.#Class.factory(options)({
            ...options,
            socket: { ...options.socket, host: address.host, port: address.port },
          })
        : Object.create(new this.#PrimaryClass(options));
    return replacing(this.#Class, 'create', create, proceed);
  }
}

/** The inner object is private. A client that is never connected shows its class, because it listens to its own. */
function innerOf(redis: Steered): object {
  const createBlank = () => Reflect.construct(redis.constructor, [{ sentinelRootNodes: [] }]);
  const blank = receiverOf(EventEmitter.prototype, 'on', createBlank);
  return receiverOf(Object.getPrototypeOf(blank), 'getMasterNode', () => redis.getMasterNode());
}

/** The first object on which `action` calls this method. The method itself does not run. */
function receiverOf(prototype: object, name: string, action: () => unknown): object {
  const receivers: object[] = [];
  function record(this: object): object {
    receivers.push(this);
    return this;
  }
  replacing(prototype, name, record, action);
  if (!receivers[0]) throw new Error(`this version of node-redis does not call ${name}`);
  return receivers[0];
}

/** Replaces a method only while `action` runs, which must not wait. */
function replacing<T>(owner: object, name: string, replacement: unknown, action: () => T): T {
  const original = Reflect.get(owner, name);
  Reflect.set(owner, name, replacement);
  try {
    return action();
  } finally {
    Reflect.set(owner, name, original);
  }
}
