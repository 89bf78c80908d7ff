// Refuses the releases of node-redis whose command queue breaks when a command is aborted, as the library does in an
// outage. The application's own commands then hang.
//
// In node-redis 5, the queue also breaks if cancelling two commands empties it. The library's own cancellations never
// empty it, because the router's sounding stays behind. But a timeout or a signal of the client cancels that too.
//
// A client does not tell its version, so it is looked up among the loaded modules. A bundle has none, and is not checked.
import { createRequire } from '../../builtins.js';
import type { CommandOptions } from './client.js';

/** By major version, the first release that works. */
const OLDEST: Readonly<Record<number, string>> = { 5: '5.12.5', 6: '6.2.1' };
/** The modules with the classes of clients, pools, clusters and Sentinel clients. */
const CLASS_FILE = /(?<=@redis[\\/]client[\\/])dist[\\/]lib[\\/](client|cluster|sentinel)[\\/](index|pool)\.js$/;

/** A program may make a view of its client for each request. */
const versionsByClass = new WeakMap<object, string>();

/** `options` are all that may apply to the client's commands in a queue that they share. */
export function checkVersion(redis: object, options: readonly (CommandOptions | undefined)[]): void {
  const version = versionsByClass.get(redis.constructor) ?? acceptedVersionOf(redis);
  versionsByClass.set(redis.constructor, version);
  if (version.startsWith('5.') && options.some((each) => each?.timeout || each?.abortSignal))
    throw new TypeError(
      `node-redis ${version} can hang after an outage if its commands have a timeout or an abortSignal: ` +
        `use a client without them, or upgrade it to ${OLDEST[6]} or later`,
    );
}

function acceptedVersionOf(redis: object): string {
  const version = versionOf(redis);
  const oldest = OLDEST[Number.parseInt(version, 10)];
  if (oldest && version.localeCompare(oldest, 'en', { numeric: true }) < 0)
    throw new TypeError(`node-redis ${version} can hang after an outage: upgrade it to ${oldest} or later`);
  return version;
}

/** Empty if it is not known. */
function versionOf(redis: object): string {
  const load = createRequire(process.execPath);
  const isItsClass = (value: unknown) => Object.prototype.isPrototypeOf.call(Object(Object(value).prototype), redis);
  const hasItsClass = (path: string) => Object.values(load.cache[path]?.exports ?? {}).some(isItsClass);
  try {
    const path = Object.keys(load.cache).find((each) => CLASS_FILE.test(each) && hasItsClass(each));
    return path ? load(path.replace(CLASS_FILE, 'package.json')).version : '';
  } catch {
    // A deployment may have left the file out, or have a module loader of its own.
    return '';
  }
}
