//! Combines the nodes' states of one lock: on a quorum, a holder needs a lease on a majority of the nodes.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::time::Duration;

use lockfence_core::ids::Mode;
use lockfence_quorum::Owner;

use super::state::{Holder, LockState};

/// The state of a lock on all nodes together, returned by [`merge`].
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Merged<'s> {
    /// The listed holders that have a majority, beginning with the one that has held the lock longest. If none has a majority,
    /// the leases on fewer nodes, beginning with the one on the most.
    pub leases: Vec<Lease<'s>>,
    /// The mode of the first lease, or `None` if the lock is free on all nodes.
    pub mode: Option<Mode>,
    /// The number of holders that have a majority, including those that the nodes did not list.
    pub holders: u64,
    /// The number of requests in all nodes' queues.
    pub waiters: u64,
}

/// One owner's leases on all nodes.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Lease<'s> {
    /// The secret string that identifies the holder.
    pub owner: &'s Owner,
    /// The median of the nodes' tokens. Most nodes agree, but one that was late or lost its data may have another.
    pub token: u64,
    /// The time since the first node granted it.
    pub held: Duration,
    /// The time until too few nodes have the lease, unless it is renewed.
    pub left: Duration,
    /// The number of nodes that have the lease.
    pub nodes: usize,
}

/// Combines the `states` of one lock, as from [`Admin::look`](super::Admin::look), for a client with that
/// [`majority`](super::Admin::majority).
#[must_use]
pub fn merge<'s>(states: &[&'s LockState], majority: usize) -> Merged<'s> {
    let listed = || states.iter().flat_map(|state| &state.holder_list);
    let mut by_owner: BTreeMap<&Owner, Vec<&Holder>> = BTreeMap::new();
    for holder in listed() {
        by_owner.entry(&holder.owner).or_default().push(holder);
    }
    // Holders that were granted in the same millisecond keep the order of their grants.
    let in_order = listed().filter_map(|holder| by_owner.remove(&holder.owner));
    let mut leases: Vec<Lease> = in_order.filter_map(|at| lease(at, majority)).collect();
    let with_majority = leases.iter().filter(|lease| lease.nodes >= majority).count();
    leases.retain(|lease| with_majority == 0 || lease.nodes >= majority);
    leases.sort_by_key(|lease| Reverse((lease.nodes.min(majority), lease.held)));
    let first = leases.first().map(|lease| lease.owner);
    let has_first = |state: &&&LockState| state.holder_list.iter().any(|holder| Some(&holder.owner) == first);
    Merged {
        mode: states.iter().find(has_first).and_then(|state| state.mode),
        leases,
        holders: (with_majority as u64).max(holders_beyond_lists(states, majority)),
        waiters: states.iter().map(|state| state.waiters).sum(),
    }
}

/// What the nodes say about one holder.
fn lease(mut at: Vec<&Holder>, majority: usize) -> Option<Lease<'_>> {
    at.sort_by_key(|holder| holder.token);
    let token = at.get(at.len().saturating_sub(1) / 2)?.token;
    let held = at.iter().map(|holder| holder.held).max()?;
    at.sort_by_key(|holder| Reverse(holder.left));
    let last = at.get(majority.saturating_sub(1)).or(at.last())?;
    Some(Lease { owner: &last.owner, token, held, left: last.left, nodes: at.len() })
}

/// How many holders a majority of the nodes counts, if their lists are too short to be compared. Otherwise 0.
fn holders_beyond_lists(states: &[&LockState], majority: usize) -> u64 {
    if states.iter().all(|state| state.holders <= state.holder_list.len() as u64) {
        return 0;
    }
    let mut counts: Vec<u64> = states.iter().map(|state| state.holders).collect();
    counts.sort_unstable_by_key(|count| Reverse(*count));
    counts.get(majority.saturating_sub(1)).copied().unwrap_or(0)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A node's state, from each holder's owner, token and seconds left.
    fn state(mode: Mode, holders: &[(&str, u64, u64)]) -> LockState {
        let holder = |&(owner, token, left): &(&str, u64, u64)| Holder {
            owner: owner.as_bytes().into(),
            token,
            left: Duration::from_secs(left),
            held: Duration::ZERO,
        };
        LockState {
            name: b"lock".to_vec(),
            mode: Some(mode),
            counter: 0,
            grants: 0,
            holders: holders.len() as u64,
            waiters: 1,
            holder_list: holders.iter().map(holder).collect(),
            waiter_list: Vec::new(),
        }
    }

    #[test]
    fn a_stray_lease_and_a_late_token_do_not_count() {
        let stray = state(Mode::Shared, &[("stray", 1, 30)]);
        let held =
            [(3, 30), (7, 10), (7, 20)].map(|(token, left)| state(Mode::Exclusive, &[("a", token, left)]));
        let merged = merge(&Vec::from_iter([&stray].into_iter().chain(&held)), 3);
        assert_eq!((merged.mode, merged.holders, merged.waiters), (Some(Mode::Exclusive), 1, 4));
        let [lease] = &merged.leases[..] else { panic!("{merged:?}") };
        assert_eq!(
            (lease.owner.bytes(), lease.token, lease.left.as_secs(), lease.nodes),
            (&b"a"[..], 7, 10, 3)
        );
    }

    #[test]
    fn leases_on_a_minority_are_listed_in_order_but_hold_nothing() {
        let readers = state(Mode::Shared, &[("b", 1, 30), ("a", 2, 30)]);
        let merged = merge(&[&readers], 2);
        assert_eq!(merged.holders, 0);
        assert_eq!(Vec::from_iter(merged.leases.iter().map(|lease| lease.token)), [1, 2]);
    }
}
