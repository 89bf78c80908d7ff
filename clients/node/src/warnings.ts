/** Lock names can come from outside, so the warnings about them have no natural bound. */
const WARNINGS_MAX = 1000;

const given = new Set<string>();

/** Gives each warning once. */
export function warnOnce(text: string): void {
  if (given.has(text) || given.size >= WARNINGS_MAX) return;
  given.add(text);
  process.emitWarning(text, 'LockfenceWarning');
}
