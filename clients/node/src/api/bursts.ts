// One limit for all requests that the library sends together: groups' batches, and the tries of queued waiters.
//
// Without room, locks are acquired one per round trip.
import type { Quorum } from '../transport/quorum.js';

/** For the whole process. More replies at once could keep the event loop from renewing other locks. */
const OPEN_MAX = 256;

let open = 0;

/** Whether locks on these servers may be asked for together at all. */
export function allowsBursts(quorum: Quorum): boolean {
  // On a quorum, a refused try can take a minority of the servers from a writer or from another group.
  if (!quorum.only) return false;
  // A burst, and the work of its holders, would leave such a client no room for the application's other commands.
  const { driver } = quorum.only;
  return !driver.isPool && (!driver.queueMax || driver.queueMax() === Number.POSITIVE_INFINITY);
}

/** How many more of these requests may be sent now. */
export function spareRequests(): number {
  return Math.max(OPEN_MAX - open, 0);
}

/** Counts requests towards the limit, until the result is called. */
export function countAsOpen(requests: number): () => void {
  open += requests;
  return () => {
    open -= requests;
  };
}
