import type { Failure } from '../protocol/message.js';
import type { Quorum } from '../transport/quorum.js';

/** Another client holds the lock. Try again later, or wait longer. */
export class LockHeld extends Error {
  override name = 'LockHeld';
}

/** The server, or a majority of several, did not answer or refused the request. `errors` says why. */
export class NoQuorum extends AggregateError {
  override name = 'NoQuorum';
}

/** The lock is no longer yours. Stop working: another client may have begun. */
export class LockLost extends Error {
  override name = 'LockLost';
}

/** The server rejected a write because its token is out of date. Nothing was changed. Stop working. */
export class Fenced extends Error {
  override name = 'Fenced';
}

/** A name in a message, with control characters escaped. */
export function quoted(name: string): string {
  return JSON.stringify(name);
}

export function lockLost(name: string, why: string): LockLost {
  return new LockLost(`lock ${quoted(name)} is lost: ${why}. Stop working.`);
}

export function noQuorum(
  quorum: Quorum,
  name: string,
  verb: string,
  failures: readonly (Pick<Failure, 'error'> | undefined)[],
): NoQuorum {
  const errors = failures.flatMap((failed) => failed?.error ?? []);
  return new NoQuorum(errors, `lock ${quoted(name)} could not be ${verb}: ${quorum.describe(failures)}`);
}
