// Encodes the protocol's commands, and reads the answers in every form that drivers give them.
import { type Command, type Failure, failure, type Reply } from '../protocol/message.js';
import type { Settings } from '../protocol/settings.js';
import type { Value, Words } from './driver.js';

const WAIT_FOREVER = 0;
const FINAL_CODES = new Set(['ERR', 'WRONGTYPE', 'NOAUTH', 'NOPERM', 'WRONGPASS', 'EXHAUSTED']);
/** How the drivers refuse a command while they are disconnected. */
const OFFLINE = /enableOfflineQueue|^The client is offline/;

const CONFIRMED: Reply = { kind: 'confirmed' };
const DENIED: Reply = { kind: 'denied' };

export function encode(command: Command, key: string, owner: string, { mode, servers }: Settings): Words {
  if (command.kind === 'release') return ['LOCK.RELEASE', key, owner];
  if (command.kind === 'check') return ['FENCE.CHECK', key, command.token];

  const isExtend = command.kind === 'extend';
  const words: [string, ...Value[]] = [isExtend ? 'LOCK.EXTEND' : 'LOCK.ACQUIRE', key, owner, command.ttl];
  if ('minToken' in command && command.minToken !== undefined) words.push('MINTOKEN', command.minToken);
  if (isExtend) return words;

  if (mode === 'shared') words.push('SHARED');
  else if (mode !== 'exclusive') words.push('LIMIT', mode.limit);
  if (command.kind === 'wait') words.push('WAIT', command.timeout ?? WAIT_FOREVER);
  // A map takes longer to read than a number, and one server needs no choice of queue.
  else if (command.kind === 'probe' || servers > 1) words.push('WITHINFO');
  return words;
}

export function decode(command: Command, answer: unknown): Reply {
  if (!acquires(command)) {
    const number = Number(answer);
    if (number === 0) return DENIED;
    return number > 0 ? CONFIRMED : notUnderstood();
  }
  if (answer === null) return { kind: 'taken', waiters: 0 };
  if (typeof answer !== 'object') return granted(answer);
  const fields = fieldsOf(answer);
  if (Number(fields.granted) !== 0) return granted(fields.token);
  return { kind: 'taken', waiters: Number(fields.waiters), ttl: Number(fields['ttl-ms']) };
}

export function decodeError(command: Command, thrown: unknown, isClosed: boolean): Reply {
  const code = codeOf(thrown);
  // WRONGTYPE: the lock's key was overwritten.
  if (!acquires(command) && (code === 'FENCED' || code === 'WRONGTYPE')) return DENIED;
  const error = errorOf(thrown);
  return { kind: 'failed', cause: isClosed ? 'final' : causeOf(code, error.message), error };
}

/** The first word of a server's error; undefined for other errors. */
export function codeOf(thrown: unknown): string | undefined {
  return /^[A-Z]{3,}(?= |$)/.exec(errorOf(thrown).message)?.[0];
}

/** Not by `instanceof`: under Jest, Node.js's own errors are of another class. */
export function errorOf(thrown: unknown): Error {
  const isError = typeof thrown === 'object' && thrown !== null && 'message' in thrown;
  return isError ? (thrown as Error) : new Error(String(thrown));
}

/** A map, which arrives as a flat list, a Map or an object. */
export function fieldsOf(answer: unknown): Readonly<Record<string, unknown>> {
  if (answer instanceof Map) return Object.fromEntries(answer);
  if (!Array.isArray(answer)) return Object(answer);
  const fields: Record<string, unknown> = {};
  for (let at = 0; at < answer.length; at += 2) fields[String(answer[at])] = answer[at + 1];
  return fields;
}

function acquires({ kind }: Command): boolean {
  return kind === 'acquire' || kind === 'wait' || kind === 'probe';
}

function granted(answer: unknown): Reply {
  const token = Number(answer);
  return Number.isSafeInteger(token) && token > 0 ? { kind: 'granted', token } : notUnderstood();
}

/** The answer itself is not shown: it may contain an owner, with which anyone can release the lock. */
function notUnderstood(): Failure {
  return failure('final', 'not an answer of lockfence');
}

function causeOf(code: string | undefined, message: string): Failure['cause'] {
  if (code === undefined) return OFFLINE.test(message) ? 'unsent' : 'unknown';
  if (/^ERR MINTOKEN .*too far ahead/.test(message)) return 'tooFarAhead';
  return FINAL_CODES.has(code) && !message.startsWith('ERR max number of clients') ? 'final' : 'temporary';
}
