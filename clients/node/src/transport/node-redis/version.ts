// Refuses the releases of node-redis whose command queue breaks when a command is aborted, as the library does in an
// outage. The application's own commands then hang.
//
// A client does not tell its version, so it is looked up among the loaded modules. A bundle has none, and is not checked.
import { createRequire } from '../../builtins.js';

/** By major version, the first release that works. */
const OLDEST: Readonly<Record<number, string>> = { 5: '5.12.5', 6: '6.2.1' };
/** The modules with the classes of clients, pools, clusters and Sentinel clients. */
const CLASS_FILE = /(?<=@redis[\\/]client[\\/])dist[\\/]lib[\\/](client|cluster|sentinel)[\\/](index|pool)\.js$/;

/** A program may make a view of its client for each request. */
const versionsByClass = new WeakMap<object, string>();

/** Returns the version, which is empty if it is not known. */
export function checkVersion(redis: object): string {
  const known = versionsByClass.get(redis.constructor);
  if (known !== undefined) return known;
  const version = versionOf(redis);
  const oldest = OLDEST[Number.parseInt(version, 10)];
  if (oldest && version.localeCompare(oldest, 'en', { numeric: true }) < 0)
    throw new TypeError(`node-redis ${version} can hang after an outage: upgrade it to ${oldest} or later`);
  versionsByClass.set(redis.constructor, version);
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
