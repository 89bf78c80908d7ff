// The ways to get leases: one, several, or one that another process had.
import { isTimeUp } from '../protocol/attempt.js';
import { Owner } from '../protocol/message.js';
import { Resume } from '../protocol/resume.js';
import type { Quorum } from '../transport/quorum.js';
import { now } from './clock.js';
import { LockLost, lockLost, noQuorum } from './errors.js';
import { Lease } from './lease.js';
import type { Terms } from './options.js';
import { Session } from './session.js';
import { onAbort, waitFor } from './waiter.js';

/** A lease counts as whole while this part of it is left. */
const WHOLE_FACTOR = 0.97;

export function acquire(quorum: Quorum, terms: Terms): Promise<Lease> {
  const granted = waitFor(quorum, terms);
  if (terms.renew && terms.minReplicas === 0) return granted;
  return granted.then(async (lease) => {
    try {
      // Replicas acknowledge a renewal, and with it the grant.
      await (terms.minReplicas > 0 ? lease.confirm('acquired') : makeWhole(lease));
      return lease;
    } catch (error) {
      await lease.discard();
      throw error;
    }
  });
}

/** Renews a lease if waiting has used up a part of it. */
export async function makeWhole(lease: Lease): Promise<void> {
  if (lease.remaining < lease.terms.ttl * WHOLE_FACTOR) await lease.confirm('acquired');
}

/** Takes all locks in this order, or none. Begins again if one is lost while it waits for another. */
export async function acquireAll(quorum: Quorum, names: readonly string[], terms: Terms): Promise<Lease[]> {
  const { limit } = terms;
  for (;;) {
    terms.signal?.throwIfAborted();
    try {
      return await tryAll(quorum, names, terms);
    } catch (error) {
      if (!(error instanceof LockLost) || isTimeUp(limit, now())) throw error;
    }
  }
}

async function tryAll(quorum: Quorum, names: readonly string[], terms: Terms): Promise<Lease[]> {
  const leases: Lease[] = [];
  const waiting = new AbortController();
  const cancel = () => waiting.abort(terms.signal?.reason);
  if (terms.signal) onAbort(terms.signal, cancel);
  try {
    for (const name of names) {
      const lease = await acquire(quorum, { ...terms, name, renew: true, signal: waiting.signal });
      leases.push(lease);
      lease.signal.addEventListener('abort', () => waiting.abort(lease.lost));
    }
    if (!terms.renew) await Promise.all(leases.map(makeWhole));
    for (const lease of leases) {
      lease.checkHeld();
      lease.keepFromNow();
      if (!terms.renew) lease.stopRenewing();
    }
    return leases;
  } catch (error) {
    await Promise.all(leases.map((lease) => lease.discard()));
    throw error;
  } finally {
    terms.signal?.removeEventListener('abort', cancel);
  }
}

export function resume(quorum: Quorum, terms: Terms, owner: string, token: number): Promise<Lease> {
  const session = new Session(quorum, terms);
  const machine = new Resume(terms, session, new Owner(owner, terms.servers), token, now());
  return new Promise((resolve, reject) => {
    session.run(machine, true, () => {
      const { outcome } = machine;
      if (outcome?.kind === 'won') resolve(new Lease(session, outcome.grant));
      else if (outcome?.kind === 'noQuorum') reject(noQuorum(quorum, terms.name, 'resumed', outcome.failures));
      else if (outcome) reject(lockLost(terms.name, 'it has expired, or was released or broken'));
    });
  });
}
