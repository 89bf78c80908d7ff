//! What a node says about its locks.

use std::time::Duration;

use lockfence_core::ids::Mode;
use lockfence_quorum::{CauseKind, Failure, Owner};

use crate::cause::{self, Cause};

/// The reason why an administrative request failed on one node.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{cause}")]
pub struct NoAnswer {
    /// The reason, in one line.
    pub cause: String,
    /// Whether the failure is permanent, so that retrying will not help.
    ///
    /// Permanent causes include failed authentication, a missing ACL permission, a key that is not a lock and a missing module. A
    /// node that is down, unreachable or starting gives `false`.
    pub lasting: bool,
    kinds: Vec<CauseKind>,
}

impl NoAnswer {
    /// Creates a failure of the kind [`CauseKind::Other`].
    pub fn new(cause: impl Into<String>, lasting: bool) -> Self {
        Self { cause: cause.into(), lasting, kinds: Vec::new() }
    }

    /// Returns the kind of the failure.
    #[must_use]
    pub fn kind(&self) -> CauseKind {
        cause::first(&self.kinds)
    }

    /// Returns all kinds that apply, in order. Sentinels can each fail for a different reason.
    #[must_use]
    pub fn kinds(&self) -> &[CauseKind] {
        &self.kinds
    }

    pub(super) fn passing(cause: &str) -> Self {
        Self::new(cause, false)
    }
}

impl From<Failure> for NoAnswer {
    fn from(failure: Failure) -> Self {
        Self { cause: failure.text, lasting: failure.kind.is_final(), kinds: failure.causes }
    }
}

impl From<NoAnswer> for Cause {
    fn from(no: NoAnswer) -> Self {
        Self { text: no.cause, kinds: no.kinds, is_retryable: !no.lasting }
    }
}

/// A snapshot of a lock on one node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LockState {
    /// The lock's name.
    pub name: Vec<u8>,
    /// The mode in which the lock is held, or `None` if it is free.
    pub mode: Option<Mode>,
    /// The highest token that this node has issued for the lock.
    pub counter: u64,
    /// The number of times that this node has granted the lock.
    pub grants: u64,
    /// The number of holders, which is 0 if the lock is free.
    pub holders: u64,
    /// The number of waiters in this node's queue.
    pub waiters: u64,
    /// The holders in the order of their grants, limited to the requested `count`.
    pub holder_list: Vec<Holder>,
    /// The waiters in queue order, limited to the requested `count`.
    pub waiter_list: Vec<Waiter>,
}

/// A holder of a lock at one node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Holder {
    /// The secret string that identifies the holder. Anyone who knows it can release the lock.
    pub owner: Owner,
    /// The fencing token that this node has for the holder. Each node of a quorum issues its own tokens, so the holder may use a
    /// different one.
    pub token: u64,
    /// The time until the lease expires, unless it is renewed.
    pub left: Duration,
    /// The time since the lock was granted to this holder.
    pub held: Duration,
}

/// A client that waits for a lock at one node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Waiter {
    /// The secret string that identifies the waiter.
    pub owner: Owner,
    /// The requested mode: `exclusive`, `shared`, or `limit` for a semaphore.
    pub mode: String,
    /// The time spent waiting so far.
    pub waited: Duration,
    /// The time until the wait times out, or `None` if it has no timeout.
    pub left: Option<Duration>,
    /// The ID of the waiter's connection, as shown by `CLIENT LIST`.
    pub client_id: u64,
}
