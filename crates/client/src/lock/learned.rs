//! What a client remembers between attempts.

use std::collections::HashMap;
use std::sync::Mutex;

use lockfence_core::clock::Instant;

use crate::quorum::{Hints, NodeId};
use crate::{clock, mutex};

/// After this long, a node whose module lacked `KEEP` may have been upgraded.
const LACKS_KEEP_MS: u64 = 60_000;

/// For how many locks hints are kept. Then they start over, which costs each lock one round.
const HINTED_LOCKS_MAX: usize = 1_024;

/// What a client's waiters have learned.
#[derive(Debug, Default)]
pub(super) struct Learned {
    lacks_keep_until: Mutex<HashMap<NodeId, Instant>>,
    hints: Mutex<HashMap<Vec<u8>, Hints>>,
}

impl Learned {
    pub(super) fn hints(&self, lock: &[u8]) -> Hints {
        mutex::lock(&self.hints).get(lock).cloned().unwrap_or_default()
    }

    pub(super) fn set_hints(&self, lock: &[u8], hints: &Hints) {
        let mut all = mutex::lock(&self.hints);
        if all.len() >= HINTED_LOCKS_MAX {
            all.clear();
        }
        all.insert(lock.to_vec(), hints.clone());
    }

    pub(super) fn lacks_keep(&self, node: NodeId) -> bool {
        mutex::lock(&self.lacks_keep_until).get(&node).is_some_and(|until| clock::mono() < *until)
    }

    pub(super) fn note_lack_of_keep(&self, node: NodeId) {
        mutex::lock(&self.lacks_keep_until).insert(node, clock::mono().plus_ms(LACKS_KEEP_MS));
    }
}
