// The string that hands a lock to another process. docs/internals/protocol.md has its format.
import { createHash, isUtf8 } from '../builtins.js';
import { type Mode, TIME_MAX } from '../protocol/settings.js';

export interface Detached {
  /** The lock's name on the server, with a client's key prefix. */
  readonly key: string;
  readonly owner: string;
  readonly token: number;
  readonly ttl: number;
  readonly mode: Mode;
  readonly servers: number;
  readonly holdAtLeast: number;
}

const FORMAT = 'lockfence1';
const FIELDS = 8;
const CHECKSUM_DIGITS = 8;
const LIMIT = 'limit';

export function format({ key, owner, token, ttl, mode, servers, holdAtLeast }: Detached): string {
  const hex = (text: string) => Buffer.from(text).toString('hex');
  const modeName = typeof mode === 'object' ? LIMIT + mode.limit : mode;
  const body = [FORMAT, hex(key), hex(owner), token, ttl, modeName, servers, holdAtLeast].join('.');
  return `${body}.${checksumOf(body)}`;
}

export function parse(text: string): Detached {
  if (typeof text !== 'string') throw damaged('it is not a string');
  const fields = text.trim().split('.', FIELDS + 2);
  if (fields[0] !== FORMAT) throw damaged(`it does not begin with "${FORMAT}."`);
  const checksum = fields.pop();
  if (fields.length !== FIELDS || checksum !== checksumOf(fields.join('.'))) throw damaged('it was cut or changed');
  const [, key, owner, token, ttl, mode, servers, holdAtLeast] = fields;
  return {
    key: textOf(key),
    owner: textOf(owner),
    token: numberOf(token, 1),
    ttl: numberOf(ttl, 1, TIME_MAX),
    mode: modeOf(mode),
    servers: numberOf(servers, 1),
    holdAtLeast: numberOf(holdAtLeast, 0, TIME_MAX),
  };
}

function checksumOf(body: string): string {
  return createHash('sha1').update(body).digest('hex').slice(0, CHECKSUM_DIGITS);
}

function textOf(hex = ''): string {
  const bytes = Buffer.from(hex, 'hex');
  if (bytes.toString('hex') !== hex || !isUtf8(bytes)) throw damaged('a name is not UTF-8 in hex digits');
  return bytes.toString();
}

function numberOf(digits: string | undefined, least: number, most = Number.MAX_SAFE_INTEGER): number {
  const number = Number(digits);
  if (!/^\d+$/.test(digits ?? '') || number < least || number > most) throw damaged('a number is out of range');
  return number;
}

function modeOf(name = ''): Mode {
  if (name === 'exclusive' || name === 'shared') return name;
  if (!name.startsWith(LIMIT)) throw damaged('its mode is unknown');
  return { limit: numberOf(name.slice(LIMIT.length), 1) };
}

/** The string itself is not shown: anyone who has it can release the lock. */
function damaged(why: string): TypeError {
  return new TypeError(`the detached lock is damaged: ${why}`);
}
