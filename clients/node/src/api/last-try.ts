// A waiter whose time runs out behind others makes one try, which tells whether the lock is held or the servers fail.
//
// A refusal also answers those whose time runs out meanwhile. A try for each of thousands would make a backlog, in
// which a healthy server seems to be silent.
import type { Outcome } from '../protocol/attempt.js';
import type { Quorum } from '../transport/quorum.js';
import { spareRequests } from './bursts.js';
import type { Terms } from './options.js';
import { Pacer } from './pacer.js';

interface Overdue {
  /** Makes a non-blocking acquire, and ends the wait with its outcome. */
  tryOnce(): Promise<Outcome>;
  /** Ends the wait, unless it was cancelled. */
  refuse(refusal: Outcome): void;
}

/** The errors of more waiters take turns, because making them would stall the event loop. */
const REFUSED_AT_ONCE = 1024;

/** Those that have not tried, by what they ask for. An entry exists while a try is under way. */
const allOverdue = new WeakMap<Quorum, Map<string, Overdue[]>>();

export function makeLastTry(quorum: Quorum, { name, mode, ttl }: Terms, waiter: Overdue): void {
  const byRequest = allOverdue.get(quorum) ?? new Map<string, Overdue[]>();
  allOverdue.set(quorum, byRequest);
  const request = JSON.stringify([name, mode, ttl]);
  const waiters = byRequest.get(request) ?? [];
  waiters.push(waiter);
  if (byRequest.has(request)) return;
  byRequest.set(request, waiters);
  void tryUntilRefused(waiters, Pacer.of(quorum), () => byRequest.delete(request));
}

async function tryUntilRefused(waiters: Overdue[], pacer: Pacer, onEnd: () => void): Promise<void> {
  let refusal: Outcome | undefined;
  while (!refusal && waiters.length > 0) {
    const trying = waiters.splice(0, Math.max(spareRequests(), 1));
    const outcomes = await Promise.all(trying.map((waiter) => waiter.tryOnce()));
    refusal = outcomes.find(({ kind }) => kind === 'held' || kind === 'noQuorum');
  }
  onEnd();
  if (!refusal) return;
  for (const waiter of waiters.splice(0, REFUSED_AT_ONCE)) waiter.refuse(refusal);
  for (const waiter of waiters) pacer.enqueue(() => waiter.refuse(refusal));
}
