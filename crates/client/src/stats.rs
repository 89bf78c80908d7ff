//! What a client has done so far.

use std::sync::atomic::{AtomicU64, Ordering};

/// What a client has done so far.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Stats {
    /// How often a lock was asked for.
    pub asked: u64,
    /// How often it was granted.
    pub granted: u64,
    /// How often it was not.
    pub refused: u64,
    /// How often a lock that was held was lost.
    pub lost: u64,
}

#[derive(Debug, Default)]
pub(crate) struct Counters {
    pub(crate) asked: AtomicU64,
    pub(crate) granted: AtomicU64,
    pub(crate) refused: AtomicU64,
    pub(crate) lost: AtomicU64,
}

impl Counters {
    pub(crate) fn read(&self) -> Stats {
        let read = |counter: &AtomicU64| counter.load(Ordering::Relaxed);
        Stats {
            asked: read(&self.asked),
            granted: read(&self.granted),
            refused: read(&self.refused),
            lost: read(&self.lost),
        }
    }
}
