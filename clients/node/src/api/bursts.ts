// One limit for all requests that the library sends together: groups' batches, and the tries of queued waiters.
//
// Without room, locks are acquired one per round trip.

/** For the whole process. More replies at once could keep the event loop from renewing other locks. */
const OPEN_MAX = 256;

let open = 0;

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
