// Warns if an acquire fails because of the servers. Applications often take any error of an acquire for a busy lock.
import { setImmediate } from '../builtins.js';
import { ANSWER_MS } from '../protocol/timeout.js';
import { causeOf, WARNS_AFTER_MS } from '../transport/outages.js';
import type { Quorum } from '../transport/quorum.js';
import { codeOf, isNoAnswer, isUnknownCommand, minTtlOf } from '../transport/wire.js';
import { warn } from '../warnings.js';
import { now } from './clock.js';
import { detailsOf, type Failures, quoted } from './errors.js';

/** The shortest time between two warnings with the same cause. */
const REMINDS_AFTER_MS = 600_000;
const CAUSES_MAX = 1000;
const KEEPS_TRYING = ', so lockfence is still waiting for its servers and keeps trying';

/** When each cause was last reported. A cause has no lock name or client, because programs make those for each job. */
const reported = new Map<string, number>();
/** Resolves when Node.js has printed the latest warning. */
let printed = Promise.resolve();

/** Await this before the acquire rejects, because the program may exit next. */
export function warnOfFailures(quorum: Quorum, name: string, failures: Failures, sequel = ''): Promise<void> {
  const time = now();
  const failing = quorum.servers.flatMap(({ driver }, server) => {
    const error = failures[server]?.error;
    // A ttl below the server's minimum is the caller's mistake.
    if (!error || minTtlOf(error) !== undefined) return [];
    return { server: driver.name, error, cause: `${driver.name} ${kindOf(error)}` };
  });
  if (failing.every(({ cause }) => isRecent(reported.get(cause), time))) return printed;
  for (const [cause, at] of reported) if (!isRecent(at, time)) reported.delete(cause);
  if (reported.size >= CAUSES_MAX) return printed;

  for (const { cause } of failing) reported.set(cause, time);
  const causes = failing.map(({ server, error }) => `${server}: ${causeOf(error)}`);
  warn(`lock ${quoted(name)} could not be acquired${sequel}: ${causes.join('; ')}`);
  // Sinon's fake timers, if they are from before the import, would never end the wait below.
  if ('clock' in setImmediate) return printed;
  // Node.js prints it in the next tick. A test may have replaced nextTick with a fake that never calls back.
  printed = new Promise((resolve) => {
    process.nextTick(resolve);
    setImmediate(resolve);
  });
  return printed;
}

/** The same for the error that ends an acquire. Any other error than NoQuorum is ignored. */
export async function warnOfError(error: unknown): Promise<void> {
  const details = detailsOf.get(Object(error));
  if (details) await warnOfFailures(details.quorum, details.name, details.failures);
}

/** Follows one wait, and warns once it has kept failing. */
export class FailingWait {
  readonly #warnsAfter: number;
  #since: number | undefined;
  #latest: Failures | undefined;

  constructor(
    readonly quorum: Quorum,
    readonly name: string,
    warnsAfterAtMost = WARNS_AFTER_MS,
  ) {
    this.#warnsAfter = Math.min(warnsAfterAtMost, WARNS_AFTER_MS);
  }

  /** `failures` is undefined while a majority of the servers answers. */
  note(failures: Failures | undefined): void {
    if (failures === this.#latest) return;
    this.#latest = failures;
    if (!failures) {
      this.#since = undefined;
      return;
    }
    // A silent server has already been failing for the length of the timeout.
    this.#since ??= now() - (failures.some((failed) => isNoAnswer(failed?.error)) ? ANSWER_MS : 0);
    if (now() - this.#since >= this.#warnsAfter) void warnOfFailures(this.quorum, this.name, failures, KEEPS_TRYING);
  }
}

function isRecent(reportedAt: number | undefined, time: number): boolean {
  return reportedAt !== undefined && time - reportedAt < REMINDS_AFTER_MS;
}

function kindOf(error: Error): string {
  if (isUnknownCommand(error)) return 'module';
  // Only a new connection shows that a client without an answer cannot authenticate.
  return codeOf(error) ?? /\b(NOAUTH|WRONGPASS)\b/.exec(error.message)?.[0] ?? 'connection';
}
