//! Limits how many acquires a client has in flight. In a burst, the others wait here without a timer or a request, so that they
//! neither delay renewals nor time out behind each other.

use std::sync::atomic::{AtomicU64, Ordering};

use tokio::sync::{Semaphore, SemaphorePermit};

use crate::quorum::{FailureKind, Reply};

const IN_FLIGHT_MAX: usize = 512;

#[derive(Debug)]
pub(super) struct Gate {
    permits: Semaphore,
    /// How many requests got no answer.
    stalls: AtomicU64,
}

/// The right to send one request.
pub(super) struct Pass<'g> {
    gate: &'g Gate,
    _permit: SemaphorePermit<'g>,
}

impl Gate {
    pub(super) const fn new() -> Self {
        Self { permits: Semaphore::const_new(IN_FLIGHT_MAX), stalls: AtomicU64::new(0) }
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
        (self.stalls.load(Ordering::Relaxed) == stalls).then_some(Pass { gate: self, _permit: permit })
    }
}

impl Pass<'_> {
    /// Gives the turn to the next request.
    pub(super) fn end(self, reply: &Reply) {
        if matches!(reply, Reply::Failed(failure) if failure.kind == FailureKind::Unknown) {
            self.gate.stalls.fetch_add(1, Ordering::Relaxed);
        }
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt as _;

    use super::*;
    use crate::quorum::Failure;

    #[test]
    fn an_answer_admits_one_request_and_a_stall_admits_all() {
        let gate = Gate::new();
        let mut passes: Vec<_> = (0..IN_FLIGHT_MAX).filter_map(|_| gate.enter().now_or_never()?).collect();
        let mut waiting = [(); 4].map(|()| Box::pin(gate.enter()));
        assert!(waiting.iter_mut().all(|entering| entering.now_or_never().is_none()));
        let [first, others @ ..] = &mut waiting;
        passes.pop().unwrap().end(&Reply::Done(true));
        let first = first.now_or_never().unwrap().unwrap();
        assert!(others.iter_mut().all(|entering| entering.now_or_never().is_none()));
        first.end(&Reply::Failed(Failure::new(FailureKind::Unknown, "no answer")));
        assert!(others.iter_mut().all(|entering| entering.now_or_never().is_some()));
    }
}
