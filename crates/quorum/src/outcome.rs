//! How long an attempt may last, and how it ends.

use lockfence_core::clock::Instant;

use crate::message::{Contention, Failure};
use crate::nodes::PerNode;
use crate::round::Grant;

/// How long to wait for a lock.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum WaitLimit {
    /// Not at all.
    None,
    /// Until then.
    Until(Instant),
    /// Without limit.
    Forever,
}

impl WaitLimit {
    /// How long the wait may still last, in µs.
    pub fn left_us(self, now: Instant) -> u64 {
        match self {
            Self::None => 0,
            Self::Until(at) => at.since_us(now),
            Self::Forever => u64::MAX,
        }
    }

    /// When the wait ends, if it has a deadline.
    pub const fn ends_at(self) -> Option<Instant> {
        if let Self::Until(at) = self { Some(at) } else { None }
    }
}

/// How an attempt ended.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum Outcome {
    /// The lock is held.
    Won(Grant),
    /// Another client has it, and waiting was not asked for.
    Held(Option<Contention>),
    /// Another client had it until the wait timed out.
    TimedOut(Option<Contention>),
    /// Too few nodes answered. Says why, for each that did not.
    NoQuorum(PerNode<Option<Failure>>),
    /// Too many nodes reject the request permanently for a majority to be possible.
    Refused(PerNode<Option<Failure>>),
    /// It was cancelled.
    Cancelled,
}
