//! What the servers say about locks, put together.

use std::collections::BTreeMap;
use std::time::Duration;

use lockfence_client::Owner;
pub(crate) use lockfence_client::admin::Lease;
use lockfence_client::admin::{AtNode, LockState, Merged, Mode, Waiter, merge};

/// How many holders and waiters of a lock each server lists by default.
pub(crate) const LISTED: u64 = 100;

#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum State {
    Free,
    /// At some servers of a quorum, but not at a majority.
    Partly,
    Held,
    /// No majority has answered.
    Unknown,
}

impl State {
    pub(crate) const fn name(self) -> &'static str {
        match self {
            Self::Free => "free",
            Self::Partly => "partly",
            Self::Held => "held",
            Self::Unknown => "unknown",
        }
    }
}

pub(crate) struct Lock<'a> {
    pub(crate) name: &'a [u8],
    pub(crate) state: State,
    pub(crate) mode: Option<Mode>,
    /// Those that the servers have listed. The longest holder comes first.
    pub(crate) leases: Vec<Lease<'a>>,
    pub(crate) holders: u64,
    pub(crate) waiter_list: Vec<&'a Waiter>,
    pub(crate) waiters: u64,
}

/// All locks that any server has listed, sorted by name.
pub(crate) fn all(answers: &[AtNode<Vec<LockState>>]) -> Vec<Lock<'_>> {
    let mut by_name: BTreeMap<&[u8], Vec<&LockState>> = BTreeMap::new();
    for state in answered(answers).flatten() {
        by_name.entry(&state.name).or_default().push(state);
    }
    by_name.into_iter().map(|(name, states)| Lock::merge(name, &states, answers)).collect()
}

pub(crate) fn one<'a>(name: &'a [u8], answers: &'a [AtNode<Option<LockState>>]) -> Lock<'a> {
    Lock::merge(name, &answered(answers).flatten().collect::<Vec<_>>(), answers)
}

/// A lock that none of the servers has listed.
pub(crate) fn unlisted<'a>(name: &'a [u8], answers: &[AtNode<()>]) -> Lock<'a> {
    Lock::merge(name, &[], answers)
}

pub(crate) fn answered<T>(answers: &[AtNode<T>]) -> impl Iterator<Item = &T> {
    answers.iter().filter_map(|server| server.answer.as_ref().ok())
}

impl<'a> Lock<'a> {
    fn merge<T>(name: &'a [u8], states: &[&'a LockState], answers: &[AtNode<T>]) -> Self {
        let majority = answers.len() / 2 + 1;
        let Merged { leases, mode, holders, waiters, .. } = merge(states, majority);
        let state = if holders > 0 {
            State::Held
        } else if answered(answers).count() < majority {
            State::Unknown
        } else if leases.is_empty() {
            State::Free
        } else {
            State::Partly
        };
        Self {
            name,
            state,
            mode,
            leases,
            holders,
            waiter_list: states.iter().flat_map(|state| &state.waiter_list).collect(),
            waiters,
        }
    }

    /// How many holders the servers have counted but not listed.
    pub(crate) fn unlisted_holders(&self) -> u64 {
        self.holders.saturating_sub(self.leases.len() as u64)
    }

    pub(crate) fn unlisted_waiters(&self) -> u64 {
        self.waiters.saturating_sub(self.waiter_list.len() as u64)
    }

    /// The number of waiters, and then the longest wait.
    pub(crate) fn contention(&self) -> (u64, Option<Duration>) {
        (self.waiters, self.waiter_list.iter().map(|waiter| waiter.waited).max())
    }

    /// The longest holder as `show` names it, and how many others there are.
    pub(crate) fn held_by(&self, show: impl FnOnce(&Owner) -> String) -> Option<String> {
        let first = show(self.leases.first()?.owner);
        Some(match self.holders.max(self.leases.len() as u64) - 1 {
            0 => first,
            others => format!("{first} +{others}"),
        })
    }
}
