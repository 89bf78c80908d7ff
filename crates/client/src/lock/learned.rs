//! What a client remembers between attempts.

use std::collections::HashMap;
use std::sync::atomic::AtomicBool;

use lockfence_core::clock::Instant;

use crate::clock;
use crate::mutex::Mutex;
use crate::quorum::{Failure, Hints, NodeId};

/// After this long, a node whose module lacked a feature may have been upgraded.
const LACKS_MS: u64 = 60_000;

/// The most locks for which hints are kept. At this limit all hints are cleared, which costs each lock one extra round trip.
const HINTED_LOCKS_MAX: usize = 1_024;

/// The options that older modules refuse.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(super) enum Feature {
    Keep,
    Probe,
    Waited,
}

/// What a client has learned.
#[derive(Debug, Default)]
pub(super) struct Learned {
    lacks: Mutex<HashMap<(NodeId, Feature), (Failure, Instant)>>,
    hints: Mutex<HashMap<Vec<u8>, Hints>>,
    /// Whether the module accepted the latest request with `WAITED`.
    pub(super) has_waited: AtomicBool,
    /// Held by the reader that finds out whether it does. It guards no data, and the client must stay unwind-safe.
    pub(super) trying_waited: std::panic::AssertUnwindSafe<tokio::sync::Mutex<()>>,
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

    /// The node's refusal of that feature, if it is recent.
    pub(super) fn lack(&self, node: NodeId, feature: Feature) -> Option<Failure> {
        let (refusal, until) = self.lacks.lock().get(&(node, feature))?.clone();
        (clock::mono() < until).then_some(refusal)
    }

    pub(super) fn note_lack(&self, node: NodeId, feature: Feature, refusal: &Failure) {
        self.lacks.lock().insert((node, feature), (refusal.clone(), clock::mono().plus_ms(LACKS_MS)));
    }
}
