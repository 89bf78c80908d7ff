//! What one attempt tells the next.

use lockfence_core::clock::Instant;

use crate::message::Contention;
use crate::nodes::NodeId;
use crate::owner::Owner;

/// For this long after a round, waiters reuse its queue node without running a new round.
const QUEUE_KNOWN_MS: u64 = 1_000;

/// What a client has learned about one lock. Safety does not depend on it, so it may be dropped at any time.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct Hints {
    /// The queue node, and until when to rely on that.
    queue: Option<(NodeId, Instant)>,
    /// The owners of stray leases, which block a node although they do not hold the lock. At most one per node.
    strays: Vec<(NodeId, Owner)>,
}

impl Hints {
    pub(super) fn queue_node(&self, now: Instant) -> Option<NodeId> {
        self.queue.filter(|(_, until)| now < *until).map(|(node, _)| node)
    }

    /// Remembers the queue node, unless the previous one `is_late` in this round and may still have the other waiters. A client
    /// that stayed in a separate queue would unfairly get every second turn.
    pub(super) fn queued_at(&mut self, node: NodeId, is_late: impl Fn(NodeId) -> bool, now: Instant) {
        let is_in_doubt = self.queue.is_some_and(|(last, _)| is_late(last));
        self.queue = (!is_in_doubt).then(|| (node, now.plus_ms(QUEUE_KNOWN_MS)));
    }

    pub(super) const fn forget_queue(&mut self) {
        self.queue = None;
    }

    /// Whether the node has refused the lock because of a lease that is known to be stray.
    pub(super) fn is_stray(&self, node: NodeId, refusal: &Contention) -> bool {
        self.strays.iter().any(|(at, owner)| *at == node && refusal.owner.as_ref() == Some(owner))
    }

    pub(super) fn found_stray(&mut self, node: NodeId, owner: Owner) {
        self.strays.retain(|(at, _)| *at != node);
        self.strays.push((node, owner));
    }
}
