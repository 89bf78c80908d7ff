//! Counts of events in the simulated worlds.

use std::collections::BTreeMap;

/// How often each thing happened, in one world or in many.
#[derive(Clone, Debug, Default)]
pub(crate) struct Stats(BTreeMap<&'static str, u64>);

impl Stats {
    pub(crate) fn count(&mut self, what: &'static str, times: u64) {
        *self.0.entry(what).or_default() += times;
    }

    pub(crate) fn of(&self, what: &str) -> u64 {
        self.0.get(what).copied().unwrap_or_default()
    }

    pub(crate) fn add(&mut self, other: &Self) {
        other.0.iter().for_each(|(what, times)| self.count(what, *times));
    }

    /// Whether enough happened in one world for its success to mean something.
    pub(crate) fn is_enough(&self) -> bool {
        self.of("grants") >= 5 && self.of("faults") >= 1 && self.of("unknown") >= 1
    }
}
