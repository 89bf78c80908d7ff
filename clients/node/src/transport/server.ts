// The server, Sentinel group or cluster behind one of the user's clients, and all that its locks share.
import { type Command, failure, keepsPlace, type Reply, type Request } from '../protocol/message.js';
import type { Settings } from '../protocol/settings.js';
import { driverOf, type Redis } from './clients.js';
import { type Connection, type Driver, ignore, type Send, type Words } from './driver.js';
import { Identity } from './identity.js';
import { Call, Link } from './link.js';
import { Replicas } from './replicas.js';
import { type Wait, Waiting } from './waiting.js';
import { decode, decodeError, encode, isKeepUnknown } from './wire.js';

export type { Redis };

/** The lock that a request is about. */
export interface Subject extends Settings {
  readonly name: string;
  readonly minReplicas: number;
}

/** A module can be upgraded without a new connection, as behind a proxy. */
const RETRY_KEEP_MS = 60_000;

const NO_CONNECTION = failure('unsent', 'all connections for waiting are in use');

const servers = new WeakMap<Redis, Server>();

export class Server {
  readonly identity: Identity;
  readonly #waiting: Waiting;
  readonly #replicas: Replicas;
  /** In a cluster one for each primary, by its route. */
  readonly #links = new Map<unknown, Link>();
  /** When a module last refused KEEP, and where. */
  #withoutKeep?: { readonly route: unknown; readonly at: number };

  private constructor(readonly driver: Driver) {
    this.identity = new Identity(driver, this.send);
    this.#waiting = new Waiting(driver, this.send);
    this.#replicas = new Replicas(driver);
  }

  /** The same for each use of a client. */
  static of(redis: Redis): Server {
    const server = servers.get(redis) ?? new Server(driverOf(redis));
    servers.set(redis, server);
    return server;
  }

  /** Makes `standIn` a client with this driver. */
  static register(standIn: Redis, driver: Driver): void {
    servers.set(standIn, new Server(driver));
  }

  /** The server with the fences of this server's locks, for data behind `redis`. */
  serverForData(redis: Redis): Server {
    return Server.of((this.driver.standInFor?.(redis) as Redis | undefined) ?? redis);
  }

  keyOf(name: string): string {
    return this.driver.prefix + name;
  }

  hasWaitedFor(name: string): boolean {
    return this.#waiting.isRecent(this.keyOf(name));
  }

  readonly send: Send = (kind, key, words, owner) =>
    new Promise((resolve, reject) => this.#linkOf(key).send(new Call(kind, key, words, owner, resolve, reject)));

  /** Calls `onReply` later, also if the driver throws. Returns a handle if the request waits in the queue. */
  ask(subject: Subject, request: Request, onReply: (reply: Reply) => void): Wait | undefined {
    const { command } = request;
    const key = this.keyOf(subject.name);
    const onError = (error: unknown) => onReply(decodeError(command, error, this.driver.isClosed()));
    const onAnswer = (answer: unknown) => onReply(decode(command, answer));
    try {
      if (command.kind !== 'wait') {
        this.#ask(subject, request, key, onAnswer, onError);
        return undefined;
      }
      const wait = this.#wait(subject, request, key);
      if (wait) wait.answer.then(onAnswer, onError);
      else void Promise.resolve(NO_CONNECTION).then(onReply);
      return wait;
    } catch (error) {
      Promise.reject(error).catch(onError);
      return undefined;
    }
  }

  #ask(subject: Subject, request: Request, key: string, onAnswer: Call['resolve'], onError: Call['reject']): void {
    const { kind } = request.command;
    const owner = request.owner.text;
    if (kind === 'probe') {
      this.#sendKeeping(subject, request, key, (words) => this.send('ask', key, words, owner)).then(onAnswer, onError);
      return;
    }
    const words = encode(request.command, key, owner, subject);
    const link = this.#linkOf(key);
    if (kind === 'extend' && subject.minReplicas > 0) {
      link.putBehindStuck(new Call(kind, key, words, owner, ignore, ignore));
      this.#replicas.renew(key, words, subject.minReplicas).then(onAnswer, onError);
    } else if (kind === 'extend' || kind === 'release') {
      link.send(new Call(kind, key, words, owner, onAnswer, onError));
    } else {
      link.send(new Call('ask', key, words, kind === 'acquire' ? owner : undefined, onAnswer, onError));
    }
  }

  #wait(subject: Subject, request: Request, key: string): Wait | undefined {
    const { ttl, mode } = subject;
    const owner = request.owner.text;
    const alone = (command: Command) => encode(command, key, owner, { servers: 1, ttl, mode });
    const [acquire, release] = [alone({ kind: 'acquire', ttl }), alone({ kind: 'release' })];
    const wait = (connection: Connection) =>
      this.#sendKeeping(subject, request, key, (words) => connection.send(words));
    return this.#waiting.start({ key, owner, wait, acquire, release });
  }

  /** Sends a request that may have KEEP. Sends it again without, if the module is too old. */
  #sendKeeping(
    subject: Subject,
    { command, owner, sentAt }: Request,
    key: string,
    send: (words: Words) => Promise<unknown>,
  ): Promise<unknown> {
    const refusal = this.#withoutKeep;
    const isRefused = refusal && sentAt < refusal.at + RETRY_KEEP_MS && refusal.route === this.driver.route(key);
    if (isRefused || !keepsPlace(command)) return send(encode(command, key, owner.text, subject, false));
    return send(encode(command, key, owner.text, subject)).catch((error) => {
      if (!isKeepUnknown(error) || owner.isReleased) throw error;
      this.#withoutKeep = { route: this.driver.route(key), at: sentAt };
      return send(encode(command, key, owner.text, subject, false));
    });
  }

  readonly #linkOf = (key: string): Link => {
    const node = this.driver.isCluster ? this.driver.route(key) : undefined;
    let link = this.#links.get(node);
    if (!link) {
      link = new Link(this.driver, node, this.#linkOf);
      this.#links.set(node, link);
    }
    return link;
  };
}
