// What the library uses of Node.js.
//
// The functions are taken once: a test framework may replace the timers later, which must not stop renewals. A bundle
// that is an ES module has no `require`, and Node.js before 20.16 has no `getBuiltinModule`.
import { withSuspends } from './suspends.js';

export const { AsyncResource }: typeof import('node:async_hooks') =
  builtin('async_hooks') ?? require('node:async_hooks');
export const { isUtf8 }: typeof import('node:buffer') = builtin('buffer') ?? require('node:buffer');
export const { createHash, randomBytes }: typeof import('node:crypto') = builtin('crypto') ?? require('node:crypto');
export const { lookup }: typeof import('node:dns/promises') = builtin('dns/promises') ?? require('node:dns/promises');
export const EventEmitter: typeof import('node:events') = builtin('events') ?? require('node:events');
export const { createRequire }: typeof import('node:module') = builtin('module') ?? require('node:module');
export const { createConnection }: typeof import('node:net') = builtin('net') ?? require('node:net');
export const { hostname, uptime }: typeof import('node:os') = builtin('os') ?? require('node:os');
export const { nextTick } = process;
export const { clearInterval, clearTimeout, setImmediate, setInterval, setTimeout }: typeof import('node:timers') =
  builtin('timers') ?? require('node:timers');
export const { setTimeout: sleep }: typeof import('node:timers/promises') =
  builtin('timers/promises') ?? require('node:timers/promises');
export const { inspect, isDeepStrictEqual }: typeof import('node:util') = builtin('util') ?? require('node:util');
const { performance: clock }: typeof import('node:perf_hooks') = builtin('perf_hooks') ?? require('node:perf_hooks');
/** Sinon puts a fake `now` on the object itself, perhaps before this runs. */
const awake = (Object.getPrototypeOf(clock).now ?? clock.now).bind(clock);
const realClock = { now: withSuspends({ awake, wall: Date.now, uptime }) };
/** The clock that the timers follow. Sinon marks its fake timers with the property `clock`. */
export const performance: { now(): number } = 'clock' in setTimeout ? clock : realClock;

function builtin(name: string): object | undefined {
  return process.getBuiltinModule?.(name);
}
