// Which locks of a group are asked for together.
//
// A batch never waits, and keeps only the grants before its first refusal. So a group still waits for a lock with only
// the earlier ones, and groups cannot deadlock.
import type { Quorum } from '../transport/quorum.js';
import { allowsBursts, countAsOpen, spareRequests } from './bursts.js';
import { hasWaiters } from './local-queue.js';

/** Bounds the grants that one refusal can waste, and the requests that renewals can be stuck behind. */
const BATCH_MAX = 64;

/** Awaits the tries of a batch, which count towards the process's limit meanwhile. */
export async function settled<T>(tries: readonly Promise<T>[]): Promise<PromiseSettledResult<T>[]> {
  const close = countAsOpen(tries.length);
  const results = await Promise.allSettled(tries);
  close();
  return results;
}

/** The size after a batch in which every lock was granted. */
export function doubled(size: number): number {
  return Math.min(2 * size, BATCH_MAX);
}

/** Up to `size` names from `start` on. If there are fewer than two, the next lock is acquired alone. */
export function batchOf(quorum: Quorum, names: readonly string[], start: number, size: number): string[] {
  if (!allowsBursts(quorum)) return [];
  const batch = names.slice(start, start + Math.min(size, spareRequests()));
  // A try would pass the waiters of this process. For a lock that is probably held, it would only delay the wait.
  const queued = batch.findIndex((name) => hasWaiters(quorum, name) || quorum.first.hasWaitedFor(name));
  return queued < 0 ? batch : batch.slice(0, queued);
}
