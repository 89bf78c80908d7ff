//! The servers' recent contention, put together.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::time::Duration;

use lockfence_client::admin::{AtNode, Contention};
use lockfence_client::{CauseKind, NodeError};
use lockfence_core::text::shortened;

use crate::failure::of_server;
use crate::locks::{self, Lock};

/// Sorts the hottest lock first.
pub(crate) type Rank = Reverse<(Duration, u64)>;

/// What `LOCK.TOP` says about each lock.
pub(crate) struct Hot<'a> {
    answers: &'a [AtNode<Vec<Contention>>],
    /// Each server's entry, by the name that the servers report.
    entries: BTreeMap<&'a [u8], Vec<&'a Contention>>,
}

impl<'a> Hot<'a> {
    pub(crate) fn new(answers: &'a [AtNode<Vec<Contention>>]) -> Self {
        let mut entries: BTreeMap<&[u8], Vec<&Contention>> = BTreeMap::new();
        for entry in locks::answered(answers).flatten() {
            entries.entry(&entry.lock).or_default().push(entry);
        }
        Self { answers, entries }
    }

    /// Whether any server has answered. Otherwise a zero would be a guess.
    pub(crate) fn is_known(&self) -> bool {
        locks::answered(self.answers).next().is_some()
    }

    /// The figures of the server on which the lock is hottest. A sum would count a caller once for each server of a quorum.
    pub(crate) fn of(&self, lock: &[u8]) -> Option<&'a Contention> {
        self.entries_of(lock).min_by_key(|entry| rank(Some(entry)))
    }

    /// The locks that have had a wait or a refusal lately, the hottest first.
    pub(crate) fn all(&self) -> Vec<&'a Contention> {
        let mut all = Vec::from_iter(self.entries.keys().filter_map(|lock| self.of(lock)));
        all.retain(|entry| entry.waits > 0 || entry.refusals > 0 || !entry.waited.is_zero());
        all.sort_by_key(|entry| rank(Some(entry)));
        all
    }

    /// How long ago a client last had to wait or give up, if that was during the oldest current hold.
    pub(crate) fn last_blocked(&self, lock: &Lock) -> Option<Duration> {
        let held = lock.leases.first()?.held;
        let blockers = self.entries_of(lock.name).filter_map(|entry| entry.blocker.as_ref());
        blockers.map(|blocker| blocker.ago).min().filter(|ago| *ago <= held)
    }

    /// A message for each server that has listed its locks, but has given no figures.
    pub(crate) fn gaps(&self, listed: &[AtNode<()>]) -> Vec<String> {
        let running = self.answers.iter().zip(listed).filter(|(_, listed)| listed.answer.is_ok());
        let failed = running.filter_map(|(at, _)| Some((&at.node, at.answer.as_ref().err()?)));
        let messages = failed.map(|(node, error)| match error.kind() {
            CauseKind::UnknownCommand => {
                format!("no wait statistics from {node}: upgrade the module on each of its primaries")
            }
            _ => format!("no wait statistics from {}", of_server(&NodeError::new(node, error.clone()))),
        });
        messages.collect()
    }

    fn entries_of(&self, lock: &[u8]) -> impl Iterator<Item = &'a Contention> {
        self.entries.get(&*shortened(lock)).into_iter().flatten().copied()
    }
}

/// The order of `LOCK.TOP`.
pub(crate) fn rank(entry: Option<&Contention>) -> Rank {
    Reverse(entry.map(|entry| (entry.waited, entry.refusals)).unwrap_or_default())
}
