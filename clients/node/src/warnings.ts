/** Lock names can come from outside, so the warnings about them have no natural bound. */
const WARNINGS_MAX = 1000;

const given = new Set<string>();

/** Node.js calls the listeners later, and does not wait for a full pipe. */
export function warn(text: string): void {
  try {
    process.emitWarning(text, 'LockfenceWarning');
  } catch {
    // The program has replaced that function. Its error must not interrupt a lock's request.
  }
}

/** Gives each warning once. */
export function warnOnce(text: string): void {
  if (given.has(text) || given.size >= WARNINGS_MAX) return;
  given.add(text);
  warn(text);
}

/** The library relies on a private name of a driver, and this version has changed it. */
export function warnOfDriver(driver: 'ioredis' | 'node-redis', name: string, consequence: string): void {
  warnOnce(`lockfence cannot use "${name}" in this version of ${driver}: ${consequence}. Update lockfence`);
}
