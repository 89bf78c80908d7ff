// The server, Sentinel group or cluster behind one of the user's clients, and all that its locks share.
import { type Command, failure, type Reply, type Request } from '../protocol/message.js';
import type { Settings } from '../protocol/settings.js';
import type { Driver, Words } from './driver.js';
import { Identity } from './identity.js';
import { type Ioredis, ioredisDriver } from './ioredis.js';
import { type NodeRedis, nodeRedisDriver } from './node-redis.js';
import { Replicas } from './replicas.js';
import { type Wait, Waiting } from './waiting.js';
import { decode, decodeError, encode } from './wire.js';

/** A client of node-redis 5 or later, or of ioredis 5 or later. */
export type Redis =
  // biome-ignore lint/suspicious/noExplicitAny: the arguments differ between the drivers' classes and versions
  { call(command: string, ...args: any[]): Promise<unknown> } | { sendCommand(...args: any[]): Promise<unknown> };

/** The lock that a request is about. */
export interface Subject extends Settings {
  readonly name: string;
  readonly minReplicas: number;
}

/** Drivers queue commands without limit. A silent server with this many open requests gets no new ones for locks. */
const BACKLOG_MAX = 1000;
const SILENT_MS = 10_000;
const RETRY_MS = 1000;

const SILENT = failure('unsent', 'no answer');
const NO_CONNECTION = failure('unsent', 'all connections for waiting are in use');

const servers = new WeakMap<Redis, Server>();

export class Server {
  readonly identity: Identity;
  readonly #waiting: Waiting;
  readonly #replicas: Replicas;
  #backlog = 0;
  /** When the first request since the last answer was sent. */
  #silentSince?: number;

  private constructor(readonly driver: Driver) {
    this.identity = new Identity(driver);
    this.#waiting = new Waiting(driver);
    this.#replicas = new Replicas(driver);
  }

  /** The same for each use of a client. */
  static of(redis: Redis): Server {
    const server = servers.get(redis) ?? new Server(driverOf(redis));
    servers.set(redis, server);
    return server;
  }

  keyOf(name: string): string {
    return this.driver.prefix + name;
  }

  hasWaitedFor(name: string): boolean {
    return this.#waiting.isRecent(this.keyOf(name));
  }

  /** Calls `onReply` later, also if the driver throws. Returns a handle if the request waits in the queue. */
  ask(subject: Subject, request: Request, onReply: (reply: Reply) => void): Wait | undefined {
    const { command, owner, sentAt } = request;
    const key = this.keyOf(subject.name);
    const words = encode(command, key, owner.text, subject);
    const onError = (error: unknown) => onReply(decodeError(command, error, this.driver.isClosed()));
    const onAnswer = (answer: unknown) => onReply(decode(command, answer));
    try {
      if (command.kind === 'wait') {
        const wait = this.#wait(subject, key, owner.text, words);
        if (wait) wait.answer.then(onAnswer, onError);
        else void Promise.resolve(NO_CONNECTION).then(onReply);
        return wait;
      }
      if (command.kind === 'extend' && subject.minReplicas > 0) {
        this.#replicas.renew(key, words, subject.minReplicas).then(onAnswer, onError);
      } else if (command.kind === 'acquire' && this.#isSwamped(sentAt)) {
        void Promise.resolve(SILENT).then(onReply);
      } else {
        const answer = this.driver.send(key, words);
        answer.then(onAnswer, onError);
        // Only a quorum goes on taking locks while a server is silent.
        if (subject.servers > 1) this.#addToBacklog(answer, sentAt);
      }
    } catch (error) {
      Promise.reject(error).catch(onError);
    }
    return undefined;
  }

  #wait({ ttl, mode }: Subject, key: string, owner: string, wait: Words): Wait | undefined {
    const alone = (command: Command) => encode(command, key, owner, { servers: 1, ttl, mode });
    const [acquire, release] = [alone({ kind: 'acquire', ttl }), alone({ kind: 'release' })];
    return this.#waiting.start({ key, wait, acquire, release });
  }

  #addToBacklog(answer: Promise<unknown>, now: number): void {
    this.#backlog++;
    this.#silentSince ??= now;
    answer.then(this.#onSettled, this.#onSettled);
  }

  readonly #onSettled = (): void => {
    this.#backlog--;
    this.#silentSince = undefined;
  };

  /** Lets one request through now and then: a driver may have dropped the others without a word. */
  #isSwamped(now: number): boolean {
    if (this.#backlog < BACKLOG_MAX || this.#silentSince === undefined) return false;
    const silence = now - this.#silentSince;
    if (silence < SILENT_MS + RETRY_MS) return silence >= SILENT_MS;
    this.#silentSince = now - SILENT_MS;
    return false;
  }
}

function driverOf(redis: Redis): Driver {
  if (typeof redis === 'object' && redis !== null) {
    if ('call' in redis) return ioredisDriver(redis as Ioredis);
    if ('sendCommand' in redis) return nodeRedisDriver(redis as NodeRedis);
  }
  throw new TypeError('expected a client of node-redis or ioredis, not its address or a promise of it');
}
