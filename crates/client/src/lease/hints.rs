//! What a client remembers between its attempts for one lock.

use std::collections::HashMap;
use std::sync::Arc;

use lockfence_quorum::Hints;

use crate::mutex::Mutex;

/// The most locks for which hints are kept. At this limit all hints are cleared, which costs each lock one extra round trip.
const LOCKS_MAX: usize = 1_024;

#[derive(Debug, Default)]
pub(super) struct HintsByLock(Mutex<HashMap<Arc<[u8]>, Hints>>);

impl HintsByLock {
    pub(super) fn of(&self, lock: &[u8]) -> Hints {
        self.0.lock().get(lock).cloned().unwrap_or_default()
    }

    pub(super) fn set(&self, lock: &Arc<[u8]>, hints: &Hints) {
        let mut all = self.0.lock();
        if all.len() >= LOCKS_MAX {
            all.clear();
        }
        all.insert(lock.clone(), hints.clone());
    }
}
