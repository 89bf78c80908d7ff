//! What a client remembers between attempts.

use std::collections::HashMap;

use lockfence_quorum::Hints;

use crate::mutex::Mutex;

/// The most locks for which hints are kept. At this limit all hints are cleared, which costs each lock one extra round trip.
const HINTED_LOCKS_MAX: usize = 1_024;

/// What a client has learned.
#[derive(Debug, Default)]
pub(super) struct Learned {
    hints: Mutex<HashMap<Vec<u8>, Hints>>,
}

impl Learned {
    pub(super) fn hints(&self, lock: &[u8]) -> Hints {
        self.hints.lock().get(lock).cloned().unwrap_or_default()
    }

    pub(super) fn set_hints(&self, lock: &[u8], hints: &Hints) {
        let mut all = self.hints.lock();
        if all.len() >= HINTED_LOCKS_MAX {
            all.clear();
        }
        all.insert(lock.to_vec(), hints.clone());
    }
}
