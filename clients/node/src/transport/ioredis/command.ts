// Sends a command through an ioredis client, and controls how often the client writes it.
import type { Socket } from 'node:net';
import { slotOf } from '../cluster.js';
import { argsOf, type Driver, intercept, isForData, type Ticket, type Value, type Words } from '../driver.js';
import { codeOf, outcomeUnknown } from '../wire.js';

const PING = '*1\r\n$4\r\nPING\r\n';

interface Command {
  readonly name: string;
  args: Value[];
  getSlot(): number;
  toWritable(socket: Socket): string | Buffer;
  transformReply(reply: unknown): unknown;
  reject(error: Error): void;
}

type Callback = (error: Error | null, reply?: unknown) => void;

interface AutoPipeline {
  /** Under a symbol, it has a callback for each command. */
  readonly [name: symbol]: readonly Callback[];
  exec(onEnd: (error: Error | null, results: Parameters<Callback>[]) => void): unknown;
}

export interface Commander {
  readonly isCluster?: boolean;
  readonly status: string;
  readonly options: {
    readonly keyPrefix?: string;
    readonly enableAutoPipelining?: boolean;
    autoPipeliningIgnoredCommands?: readonly string[];
    readonly autoResendUnfulfilledCommands?: boolean;
  };
  /** Private. The automatic pipelines that are not sent yet. */
  readonly _autoPipelines?: Map<string, AutoPipeline>;
  call(command: string, ...args: (Value | Value[])[]): Promise<unknown>;
  sendCommand(command: Command): Promise<unknown>;
}

interface Request {
  readonly key: string;
  readonly words: Words;
  readonly ticket: Ticket;
}

/** A wrapper of a client's `sendCommand`, and the requests whose commands it has not seen yet. */
interface Catcher {
  readonly wrapper: unknown;
  readonly wrapsHook: boolean;
  readonly expected: Set<Request>;
}

/** By the client's options, which are the same behind a Proxy. */
const catchers = new WeakMap<object, Catcher>();

export function senderOf(redis: Commander): Pick<Driver, 'send' | 'hasHook' | 'hasOwnWays'> {
  const { options, isCluster } = redis;
  const plain = plainMethodsOf(redis);
  const hasSendHook = () => {
    const catcher = catchers.get(options);
    return catcher?.wrapper === redis.sendCommand ? catcher.wrapsHook : redis.sendCommand !== plain?.sendCommand;
  };
  const hasHook = () => redis.call !== plain?.call || hasSendHook();
  return {
    hasHook,
    hasOwnWays: hasHook,
    send(key, words, ticket) {
      const isOrdinary = !isCluster && !options.keyPrefix && !isForData(ticket) && redis.status === 'ready';
      if (isOrdinary || typeof redis.sendCommand !== 'function') return redis.call(...words);
      const request = { key, words, ticket };
      const needsCall = redis.call !== plain?.call || (options.enableAutoPipelining && !isCluster);
      return needsCall ? sendByCall(redis, request, hasSendHook()) : sendDirectly(redis, request);
    },
  };
}

/** The prototype of ioredis's own class, which copies have. A tracer patches this one. */
function plainMethodsOf(object: object): Commander | undefined {
  const parent = Object.getPrototypeOf(object);
  if (!parent) return undefined;
  return plainMethodsOf(parent) ?? (Object.hasOwn(parent, 'duplicate') ? parent : undefined);
}

/** `call` builds a command of the client's own version of ioredis for a stand-in, which has no key prefix. */
function sendDirectly(redis: Commander, request: Request): Promise<unknown> {
  const send = (command: Command) => control(redis, command, request, () => redis.sendCommand(command));
  const standIn: Commander = Object.create(redis, { options: { value: {} }, sendCommand: { value: send } });
  return Object.getPrototypeOf(redis).call.call(standIn, ...request.words);
}

/** A hook or an automatic pipeline may pass the command on later, so it is caught in `sendCommand`. */
async function sendByCall(redis: Commander, request: Request, wrapsHook: boolean): Promise<unknown> {
  const { expected } = catchers.get(redis.options) ?? addCatcher(redis, wrapsHook);
  expected.add(request);
  try {
    return await redis.call(...request.words);
  } finally {
    expected.delete(request);
  }
}

function addCatcher(redis: Commander, wrapsHook: boolean): Catcher {
  const expected = new Set<Request>();
  intercept(redis, 'sendCommand', ([command]: [Command], send: () => Promise<unknown>) => {
    for (const request of expected) {
      if (!isCommandOf(request.words, command)) continue;
      expected.delete(request);
      // A script's keys have their prefix already, and ioredis has added it again.
      if (redis.options.keyPrefix && !command.name.includes('.')) command.args = argsOf(request.words).slice(1);
      return control(redis, command, request, send);
    }
    return send();
  });
  if (redis.isCluster) {
    // A cluster would send an automatic pipeline to any server, because ioredis does not know a module's keys.
    const ignored = redis.options.autoPipeliningIgnoredCommands ?? [];
    const includes = (name: string) => ignored.includes(name) || [...expected].some(({ words }) => words[0] === name);
    redis.options.autoPipeliningIgnoredCommands = Object.assign([...ignored], { includes });
  }
  const catcher = { wrapper: redis.sendCommand, wrapsHook, expected };
  catchers.set(redis.options, catcher);
  return catcher;
}

/** A hook may have changed the keys, but not a script, an owner or a token. A command that is resent is no new one. */
function isCommandOf([name, ...args]: Words, command: Command): boolean {
  const at = name.startsWith('EVAL') ? 0 : 1;
  const isSame = command.name.toUpperCase() === name.toUpperCase() && String(command.args[at]) === String(args[at]);
  return isSame && !Object.hasOwn(command, 'toWritable');
}

/** After a reconnect, ioredis writes all queued and open commands. A PING takes the place of one that must not run. */
function control(redis: Commander, command: Command, { key, ticket }: Request, send: () => Promise<unknown>) {
  const { toWritable, reject: fail } = command;
  // Without resending, ioredis 5 drops open commands and never settles them.
  const isSentOnce = ticket.kind === 'write' || redis.options.autoResendUnfulfilledCommands === false;
  if (redis.isCluster) {
    command.getSlot = () => slotOf(key);
    sendAutoPipelines(redis);
  }
  if (isSentOnce) ticket.socket = null;
  // The stand-in for tests sends commands such as HGETALL. ioredis reshapes their replies by name, but not a fenced one.
  if (ticket.kind === 'write' && !command.name.includes('.'))
    command.transformReply = command.transformReply.bind(Object.create(command, { name: { value: 'FENCE.CALL' } }));
  command.toWritable = (socket) => {
    if (ticket.aborted || ticket.socket) {
      fail.call(command, outcomeUnknown());
      return PING;
    }
    if (isSentOnce) ticket.socket = socket;
    return toWritable.call(command, socket);
  };
  const answer = send();
  // A cluster has replaced `reject` by now, to follow redirections. A command that was redirected has not run.
  const { reject } = command;
  command.reject = (error) => {
    const code = codeOf(error);
    if (code !== undefined && code !== 'PARTIAL') ticket.socket = null;
    reject.call(command, error);
  };
  return answer;
}

/** Sends the commands that a cluster has gathered so far, so that the library's command does not overtake them. */
function sendAutoPipelines({ _autoPipelines: pipelines }: Commander): void {
  for (const [servers, pipeline] of pipelines ?? []) {
    const name = Object.getOwnPropertySymbols(pipeline).find(({ description }) => description === 'callbacks');
    const callbacks = name && pipeline[name];
    if (!callbacks) continue;
    pipelines?.delete(servers);
    pipeline.exec((error, results) => {
      for (const [index, callback] of callbacks.entries()) callback(...(results?.[index] ?? [error]));
    });
  }
}
