//! The state of [`crate::replicas::step_aside`].

use lockfence_core::clock::Instant;
use lockfence_core::step_aside::{Wait, Writes};

use crate::ffi::Filter;

/// Exists while this server keeps clients out after a crash.
#[derive(Debug)]
pub(crate) struct Gate {
    pub(crate) filter: Filter,
    pub(crate) has_refused: bool,
}

#[derive(Debug, Default)]
pub(crate) struct StepAside {
    pub(crate) writes: Writes,
    /// The hash of the replication ID, if it has been read since the cron last ran.
    pub(crate) history: Option<u64>,
    /// When this process last became a primary.
    pub(crate) promoted_at: Option<Instant>,
    pub(crate) gate: Option<Gate>,
    /// Begins behind the gate, once the snapshot has turned out to lack fenced writes.
    pub(crate) wait: Option<Wait>,
}
