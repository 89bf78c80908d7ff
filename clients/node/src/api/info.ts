// Who holds a lock, as a majority of the servers sees it.
import { sleep } from '../builtins.js';
import { NO_ANSWER } from '../protocol/message.js';
import { majorityOf } from '../protocol/settings.js';
import { Timeout } from '../protocol/timeout.js';
import type { Quorum } from '../transport/quorum.js';
import type { Server } from '../transport/server.js';
import { fieldsOf } from '../transport/wire.js';
import { now } from './clock.js';
import { noQuorum } from './errors.js';
import { gather } from './patience.js';

/** Between the questions while the answers are open. */
const FIRST_PAUSE_MS = 1;
const LONGEST_PAUSE_MS = 20;

/** A snapshot of a held lock. If the lock has several holders, this describes the first. */
export interface LockInfo {
  /** The holder's name, or an empty string if it has none. */
  readonly holder: string;
  /** The holder's fencing token. Never use it for your own writes. */
  readonly token: number;
  /** The milliseconds until the earliest lease expires, unless it is renewed. */
  readonly ttl: number;
  /** The kind of lock. `'limit'` means a semaphore. */
  readonly mode: 'exclusive' | 'shared' | 'limit';
  /** The current number of holders. */
  readonly holders: number;
  /** The number of waiters in the server's queue. Client processes may queue more locally. */
  readonly waiters: number;
}

/** The owner is kept apart: anyone who knows it can release the lock. */
export interface Holding {
  readonly owner: string;
  readonly info: LockInfo;
}

/** Undefined if the lock is free. Rejects if the answer depends on a server that has failed. */
export async function holdingOf(quorum: Quorum, name: string): Promise<Holding | undefined> {
  const majority = majorityOf(quorum.servers.length);
  const answers = await askUntilDecided(quorum, name);
  const middle = mostThatAgree(answers).sort((a, b) => a.info.token - b.info.token)[majority - 1];
  if (!middle) return undefined;
  const waiters = Math.max(...answers.map((answer) => answer?.info.waiters ?? 0));
  return { owner: middle.owner, info: { ...middle.info, waiters } };
}

/**
 * The answers are open if a holder has a majority only with the servers that have not answered. A grant or a release may
 * be on its way then, so the quick servers are asked again. Each server's latest answer counts, because any may hang.
 */
async function askUntilDecided(quorum: Quorum, name: string): Promise<(Holding | undefined)[]> {
  const { servers } = quorum;
  const majority = majorityOf(servers.length);
  const isOpen = (answers: (Holding | undefined)[]) => {
    const { length } = mostThatAgree(answers);
    return length < majority && length + servers.length - answers.length >= majority;
  };
  // Only one server has the queue, so a majority is enough only if the lock is free.
  const isFree = (answers: (Holding | undefined)[]) => answers.filter((answer) => !answer).length >= majority;

  const timeout = new Timeout(now());
  const latest = servers.map((server) => ask(server, name));
  let { answers, failures } = await gather(quorum, name, latest, isFree);
  const hasAnswered = failures.map((failure) => !failure);
  const askAgain = async (server: Server, at: number) => {
    if (!hasAnswered[at]) return;
    hasAnswered[at] = false;
    latest[at] = Promise.resolve(await ask(server, name));
    hasAnswered[at] = true;
  };
  let pause = FIRST_PAUSE_MS;
  while (answers.length >= majority && isOpen(answers) && !timeout.hasPassed(now())) {
    void Promise.allSettled(servers.map(askAgain));
    await sleep(pause);
    pause = Math.min(2 * pause, LONGEST_PAUSE_MS);
    ({ answers, failures } = await gather(quorum, name, latest.map(withoutWaiting), isFree));
  }
  if (answers.length < majority || isOpen(answers)) throw noQuorum(quorum, name, 'looked up', failures);
  return answers;
}

/** Rejects unless the request already has its answer. */
function withoutWaiting<T>(request: T): Promise<Awaited<T>> {
  return Promise.race([request, Promise.reject(NO_ANSWER.error)]);
}

function mostThatAgree(answers: readonly (Holding | undefined)[]): Holding[] {
  const held = answers.filter((answer) => answer !== undefined);
  const groups = held.map((one) => held.filter((other) => agree(one, other)));
  return groups.sort((a, b) => b.length - a.length)[0] ?? [];
}

/** Shared holders may have reached the servers in different orders. */
function agree(one: Holding, other: Holding): boolean {
  return one.owner === other.owner || (one.info.mode === 'shared' && other.info.mode === 'shared');
}

async function ask(server: Server, name: string): Promise<Holding | undefined> {
  const key = server.keyOf(name);
  const fields = fieldsOf(await server.send('ask', key, ['LOCK.INFO', key]));
  if (String(fields.state) !== 'held') return undefined;
  const owner = String(fields.owner);
  const info = {
    holder: owner.slice(0, Math.max(owner.lastIndexOf('/'), 0)),
    token: Number(fields.token),
    ttl: Number(fields['ttl-ms']),
    mode: String(fields.mode) as LockInfo['mode'],
    holders: Number(fields.holders),
    waiters: Number(fields.waiters),
  };
  return { owner, info };
}
