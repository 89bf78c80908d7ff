//! Back-pressure for deferred writes. Without it, a burst puts the replicas so far behind that they count as missing.
//!
//! Holding a reply blocks its connection until the replicas catch up. Ordinary writes can keep them behind indefinitely, so
//! holding every reply would allow only one write per round trip. Instead, one reply is held per `step_bytes` written.

use alloc::collections::VecDeque;

use crate::limits;

/// Decides which writes must wait for the replicas despite `DEFER`.
#[derive(Debug, Default)]
pub struct Window {
    /// The size of the deferred writes since one was last held.
    passed_bytes: u64,
    /// The starting offsets of the writes whose replies are still held.
    held_at: VecDeque<u64>,
}

impl Window {
    /// Records a deferred write that began at `offset`, and returns whether to hold its reply.
    /// `confirmed` is the offset that the replicas have acknowledged.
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

    /// How many bytes may pass between two held replies. Each blocks only one connection, so more connections need smaller steps.
    fn step_bytes(&self) -> u64 {
        let connections = self.held_at.len() as u64 + 1;
        limits::DEFER_STEP_BYTES.min(limits::DEFER_WINDOW_BYTES / connections)
    }
}
