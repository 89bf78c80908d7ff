//! Limits how many acquires a client has in flight. In a burst, the others wait here without a timer or a request, so that they
//! neither delay renewals nor time out behind each other.

use std::sync::atomic::{AtomicU64, Ordering};

use lockfence_quorum::{Failure, FailureKind, Reply};
use tokio::sync::{Semaphore, SemaphorePermit};

const IN_FLIGHT_MAX: usize = 512;

#[derive(Debug)]
pub(super) struct Gate {
    permits: Semaphore,
    /// How many requests got no answer.
    stalls: AtomicU64,
}

/// The right to send one request to each node.
pub(super) struct Pass<'g> {
    gate: &'g Gate,
    _permit: SemaphorePermit<'g>,
    /// How many nodes have not answered.
    silent: usize,
}

impl Gate {
    pub(super) const fn new() -> Self {
        Self { permits: Semaphore::const_new(IN_FLIGHT_MAX), stalls: AtomicU64::new(0) }
    }

    pub(super) fn is_full(&self) -> bool {
        self.permits.available_permits() == 0
    }

    /// Waits for a turn. If a server has stalled meanwhile, all who waited go on without a pass: otherwise they would learn of
    /// the outage one timeout after another.
    pub(super) async fn enter(&self) -> Option<Pass<'_>> {
        let stalls = self.stalls.load(Ordering::Relaxed);
        // `acquire` may yield even if a permit is free, which would change the order of requests.
        let permit = match self.permits.try_acquire() {
            Ok(permit) => permit,
            Err(_) => self.permits.acquire().await.ok()?,
        };
        let pass = Pass { gate: self, _permit: permit, silent: 0 };
        (self.stalls.load(Ordering::Relaxed) == stalls).then_some(pass)
    }
}

impl Pass<'_> {
    /// Gives the turn to the next request once a node has answered, or a `majority` has not. Until then it returns the pass.
    pub(super) fn after(mut self, reply: &Reply, majority: usize) -> Option<Self> {
        // Connecting to a stalled server takes as long as a request.
        let Reply::Failed(Failure { kind: FailureKind::Unknown | FailureKind::NotSent, .. }) = reply else {
            return None;
        };
        self.silent += 1;
        if self.silent < majority {
            return Some(self);
        }
        self.stall();
        None
    }

    /// Admits all who wait, because this request got no answer.
    pub(super) fn stall(self) {
        self.gate.stalls.fetch_add(1, Ordering::Relaxed);
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt as _;

    use super::*;

    #[test]
    fn an_answer_admits_one_request_and_a_stall_admits_all() {
        for kind in [FailureKind::Unknown, FailureKind::NotSent] {
            let (gate, silence) = (Gate::new(), Reply::Failed(Failure::new(kind, "no answer")));
            let mut passes: Vec<_> =
                (0..IN_FLIGHT_MAX).filter_map(|_| gate.enter().now_or_never()?).collect();
            let mut waiting = [(); 4].map(|()| Box::pin(gate.enter()));
            // One silent node of three is no stall.
            let pass = passes.pop().unwrap().after(&silence, 2).unwrap();
            assert!(waiting.iter_mut().all(|entering| entering.now_or_never().is_none()));
            let [first, others @ ..] = &mut waiting;
            assert!(pass.after(&Reply::Done(true), 2).is_none());
            let first = first.now_or_never().unwrap().unwrap();
            assert!(others.iter_mut().all(|entering| entering.now_or_never().is_none()));
            assert!(first.after(&silence, 2).unwrap().after(&silence, 2).is_none());
            assert!(others.iter_mut().all(|entering| entering.now_or_never().is_some()));
        }
    }
}
