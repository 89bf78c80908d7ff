// The server, Sentinel group or cluster behind one of the user's clients, and all that its locks share.
import { failure, type Reply, type Request } from '../protocol/message.js';
import type { Settings } from '../protocol/settings.js';
import { driverOf, type Redis } from './clients.js';
import { type Driver, ignore, type Send, type Words } from './driver.js';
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
      const wait = this.#wait(subject, request, key, onAnswer, onError);
      if (!wait) void Promise.resolve(NO_CONNECTION).then(onReply);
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
      const send = (words: Words) => this.send('ask', key, words, owner);
      const sendOther = (error: unknown) => {
        const other = this.#wordsAfter(error, subject, request, key);
        return other ? send(other) : Promise.reject(error);
      };
      send(this.#keeping(subject, request, key))
        .catch(sendOther)
        .then(onAnswer, onError);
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

  #wait(
    subject: Subject,
    request: Request,
    key: string,
    onAnswer: Call['resolve'],
    onError: Call['reject'],
  ): Wait | undefined {
    const { ttl, mode } = subject;
    const owner = request.owner.text;
    return this.#waiting.start({
      key,
      owner,
      words: this.#keeping(subject, request, key),
      wordsFor: (kind) => encode({ kind, ttl }, key, owner, { servers: 1, ttl, mode }),
      wordsAfter: (error) => this.#wordsAfter(error, subject, request, key),
      onAnswer,
      onError,
    });
  }

  /** The words of a request that may have KEEP. They lack it if the module has refused it lately. */
  #keeping(subject: Subject, { command, owner, sentAt }: Request, key: string): Words {
    const refusal = this.#withoutKeep;
    const isRefused = refusal && sentAt < refusal.at + RETRY_KEEP_MS && refusal.route === this.driver.route(key);
    return encode(command, key, owner.text, subject, !isRefused);
  }

  /** The same words without KEEP, if the error shows that the module is too old for it. */
  #wordsAfter(error: unknown, subject: Subject, { command, owner, sentAt }: Request, key: string): Words | undefined {
    if (!isKeepUnknown(error) || owner.isReleased) return undefined;
    this.#withoutKeep = { route: this.driver.route(key), at: sentAt };
    return encode(command, key, owner.text, subject, false);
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
