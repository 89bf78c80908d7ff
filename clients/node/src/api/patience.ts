// Waiting for servers outside of the protocol's state machines.
import { NO_ANSWER } from '../protocol/message.js';
import { majorityOf } from '../protocol/settings.js';
import { ANSWER_MS, STEP_MS, Timeout } from '../protocol/timeout.js';
import type { Quorum } from '../transport/quorum.js';
import { errorOf } from '../transport/wire.js';
import { Alarm, now } from './clock.js';

/** When a majority has answered, slower servers have as long again, and at least this. */
const GRACE_MS = 100;

/** Resolves when `done` does, or when the servers have had their time. That time does not end in a backlog. */
export async function patiently(
  done: Promise<void>,
  ms: number,
  hasBacklog = () => false,
  isConnecting = () => false,
): Promise<void> {
  let timeout = new Timeout(now(), ms);
  let giveUp: () => void;
  const alarm: Alarm = new Alarm(() => {
    // The time begins when the client has connected, which may take the next step too.
    if (isConnecting()) timeout = new Timeout(now(), STEP_MS + ms);
    if (timeout.hasPassed(now()) && !hasBacklog()) giveUp();
    else alarm.set(timeout.deadline);
  });
  alarm.set(timeout.deadline);
  await new Promise<void>((resolve) => {
    giveUp = resolve;
    void done.then(resolve);
  });
  alarm.clear();
}

export interface Gathered<T> {
  readonly answers: T[];
  /** For each server, why its answer is missing. */
  readonly failures: ({ readonly error: Error } | undefined)[];
}

/**
 * Collects the servers' answers until they are enough, so that a server that hangs does not hold up the others. Once a
 * majority has answered, the others get little time.
 */
export async function gather<T>(
  quorum: Quorum,
  name: string,
  requests: readonly Promise<T>[],
  isEnough: (answers: T[]) => boolean,
): Promise<Gathered<T>> {
  const answers: T[] = [];
  const failures: Gathered<T>['failures'] = requests.map(() => NO_ANSWER);
  const done = new Promise<void>((resolve) => {
    const start = now();
    const grace = new Alarm(resolve);
    const settled = requests.map(async (request, server) => {
      try {
        answers.push(await request);
        failures[server] = undefined;
        if (isEnough(answers)) resolve();
        else if (answers.length >= majorityOf(requests.length))
          grace.set(now() + Math.max(now() - start, GRACE_MS), false);
      } catch (error) {
        failures[server] = { error: errorOf(error) };
      }
    });
    void Promise.all(settled).then(() => resolve());
  });
  const hasBacklog = () => quorum.hasBacklog(name);
  await patiently(done, ANSWER_MS, hasBacklog, () => quorum.isConnecting);
  return { answers, failures };
}
