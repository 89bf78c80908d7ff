//! Back-pressure for deferred writes. Without it, a burst puts the replicas so far behind that they count as missing.
//!
//! A held reply stops its connection until the replicas have caught up. Plain writes can keep them behind for good, so to hold
//! each write would leave a connection one write for each round trip. Only one write in each step of bytes is held.

use alloc::collections::VecDeque;

use crate::limits;

/// Decides which deferred writes are held all the same.
#[derive(Debug, Default)]
pub struct Window {
    /// The size of the deferred writes since one was last held.
    passed_bytes: u64,
    /// The offsets at which the writes began that are still held.
    held_at: VecDeque<u64>,
}

impl Window {
    /// Counts a deferred write that began at `offset`, and says whether to hold it. The replicas have the offset `confirmed`.
    pub fn must_hold(&mut self, bytes: u64, offset: u64, confirmed: u64) -> bool {
        while self.held_at.front().is_some_and(|began| *began < confirmed) {
            self.held_at.pop_front();
        }
        self.passed_bytes += bytes;
        let behind = (offset + bytes).saturating_sub(confirmed);
        let is_full = behind > limits::DEFER_WINDOW_BYTES && self.passed_bytes >= self.step_bytes();
        if is_full {
            self.passed_bytes = 0;
            self.held_at.push_back(offset);
        }
        is_full
    }

    /// Each step stops only one connection, so many connections need shorter steps.
    fn step_bytes(&self) -> u64 {
        let connections = self.held_at.len() as u64 + 1;
        limits::DEFER_STEP_BYTES.min(limits::DEFER_WINDOW_BYTES / connections)
    }
}
