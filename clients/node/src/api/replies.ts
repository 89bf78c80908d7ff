// Gives a fenced command the same reply, whether it travels through the module or through the script.
import type { Driver, Words } from '../transport/driver.js';
import { partlyApplied } from './errors.js';

const COUNTER = /^((IN|DE)CR(BY)?|HINCRBY|BITFIELD(_RO)?)$/i;

/** The script's reply for RESP2 may be followed by that for RESP3, and by a sample that shows the client's protocol. */
export function ownForm(driver: Driver, [name]: Words, forms: unknown): unknown {
  const [forResp2, forResp3, sample] = forms as unknown[];
  if (sample === undefined || Array.isArray(sample)) return forResp2;
  const isText = typeof sample === 'string' || Buffer.isBuffer(sample);
  if (!isText) return forResp3;
  // As text, coordinates are the same in both protocols, and only the first form has all of the server's digits.
  return driver.hidesResp3?.() && !/^GEO/i.test(name) ? forResp3 : forResp2;
}

/** From 2^53 on, the client rounds a counter, and the script returns its digits. Only a client that expects digits gets them. */
export function checkExact(driver: Driver, commands: readonly Words[], replies: readonly unknown[]): void {
  const index = commands.findIndex(([name], at) => COUNTER.test(name) && isTooLarge(driver, replies[at]));
  if (index < 0) return;
  const why = `the reply to command ${index + 1} has an integer of 2^53 or more (all commands have run)`;
  const remedy = "set ioredis's stringNumbers, or node-redis's typeMapping for RESP_TYPES.NUMBER";
  throw partlyApplied(new Error(`PARTIAL ${commands.length + 1} ${why}: ${remedy}`));
}

function isTooLarge(driver: Driver, reply: unknown): boolean {
  if (Array.isArray(reply)) return reply.some((each) => isTooLarge(driver, each));
  // A view of node-redis 5 has a type mapping, but does not apply it to a raw command.
  if (driver.hasStringNumbers && typeof reply !== 'number') return false;
  return Math.abs(Number(reply)) > Number.MAX_SAFE_INTEGER;
}
