/** Lock names can come from outside, so the warnings about them have no natural bound. */
const WARNINGS_MAX = 1000;

const given = new Set<string>();

/** Gives each warning once. */
export function warnOnce(text: string): void {
  if (given.has(text) || given.size >= WARNINGS_MAX) return;
  given.add(text);
  process.emitWarning(text, 'LockfenceWarning');
}

/** The library relies on a private name of a driver, and this version has changed it. */
export function warnOfDriver(driver: 'ioredis' | 'node-redis', name: string, consequence: string): void {
  warnOnce(`lockfence cannot use "${name}" in this version of ${driver}: ${consequence}. Update lockfence`);
}
