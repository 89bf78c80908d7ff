// Taking over a lock that another process had.
import { Owner } from '../protocol/message.js';
import { Release } from '../protocol/release.js';
import { Resume, type Resumed } from '../protocol/resume.js';
import type { Quorum } from '../transport/quorum.js';
import { Alarm, now } from './clock.js';
import { lockLost, noQuorum } from './errors.js';
import type { Terms } from './options.js';
import { Renewal } from './renewal.js';
import { Runner } from './runner.js';

/** A late request can rename a lease until it ends, and then renews it for one more ttl. */
const DOUBT_FACTOR = 2;
const ENDED = 'it expired or was released or broken, or the server restarted or failed over';

/** The new owners of the resumes of one lock whose outcome is unknown. One of them may hold the lock. */
interface Doubt {
  readonly owners: Owner[];
  readonly expiry: Alarm;
}

/** By the detached owner. */
const doubts = new Map<string, Doubt>();

/** Gives the lease of `former` a new owner, so that only the first resume succeeds. */
export async function resume(quorum: Quorum, terms: Terms, former: string, token: number): Promise<Renewal> {
  do {
    const runner = new Runner(quorum, terms);
    // An owner is out of the list while it is in use, so that two resumes never share one.
    const owner = doubts.get(former)?.owners.shift() ?? runner.newOwner();
    const renewal = await renew(runner, owner, token, former).catch((error) => {
      remember(former, owner, terms.ttl);
      throw error;
    });
    if (renewal) return renewal;
  } while (doubts.get(former)?.owners.length);
  throw lockLost(terms.name, `it was already resumed, or ${ENDED}`);
}

/** Keeps the lease's owner. In redlock's API, every process that knows a lock's value may extend or release it. */
export async function share(quorum: Quorum, terms: Terms, owner: string, token: number): Promise<Renewal> {
  const renewal = await renew(new Runner(quorum, terms), new Owner(owner, terms.servers), token);
  if (!renewal) throw lockLost(terms.name, ENDED);
  return renewal;
}

/** Resolves to undefined if the lock is lost, and rejects if that is unknown. */
function renew(runner: Runner, owner: Owner, token: number, former?: string): Promise<Renewal | undefined> {
  const { quorum, terms } = runner;
  const machine = new Resume(terms, runner, { owner, token, former }, now());
  return new Promise((resolve, reject) => {
    const end = (outcome: Resumed) => {
      runner.stop();
      if (outcome.kind === 'noQuorum') reject(noQuorum(quorum, terms.name, 'resumed', outcome.failures));
      else resolve(outcome.kind === 'won' ? new Renewal(runner, outcome.grant) : release(runner, owner));
    };
    runner.run(machine, true, () => machine.outcome && end(machine.outcome));
  });
}

/** The caller of a lost resume may acquire the lock or exit next, so nothing of this owner may be left by then. */
function release(runner: Runner, owner: Owner): Promise<undefined> {
  const machine = new Release(runner.terms, runner, owner, now());
  return new Promise((resolve) => runner.runRelease(machine, true, () => machine.result && resolve(undefined)));
}

function remember(former: string, owner: Owner, ttl: number): void {
  const doubt = doubts.get(former) ?? { owners: [], expiry: new Alarm(() => doubts.delete(former)) };
  doubt.owners.push(owner);
  doubt.expiry.set(now() + DOUBT_FACTOR * ttl, false);
  doubts.set(former, doubt);
}
