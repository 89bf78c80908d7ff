//! Chooses the queue node, where a lock's waiters queue, and decides whether a newcomer may keep a lock that a majority granted.

use lockfence_core::clock::Instant;

use super::hints::Hints;
use super::plan::Plan;
use crate::nodes::NodeId;
use crate::outcome::WaitLimit;
use crate::round::{Ballot, Round, Verdict};

/// Tries that are at most this far apart count as simultaneous.
const SIMULTANEOUS_MS: u64 = 50;

/// The node at which a waiter can queue without a round.
pub(super) fn known_queue_node(plan: &Plan, hints: &Hints, now: Instant) -> Option<NodeId> {
    let (timeout_us, left_us) = (plan.settings.node_timeout_us, plan.limit.left_us(now));
    let node = hints.queue_node(now).filter(|node| plan.order.contains(node))?;
    if plan.settings.nodes == 1 {
        // Queue only if there is time for a reply. Without one, a held lock looks the same as an unresponsive node.
        return (plan.may_queue_at_once && left_us > timeout_us / 2).then_some(node);
    }
    // If the node is silent, there must be time to notice that, and for a round at the others.
    let needed_us = plan.settings.wait_us().saturating_add(timeout_us.saturating_mul(2));
    (left_us > needed_us).then_some(node)
}

/// The node with the queue: the one with the most waiters, or the first in the lock's order.
pub(super) fn queue_node(plan: &Plan, hints: &Hints, round: &Round) -> Option<NodeId> {
    let may_have_queue = |node: &NodeId| match &round.ballots()[*node] {
        Ballot::Failed(_) => false,
        Ballot::Asked { .. } => !round.is_settled(),
        Ballot::Taken(contention) => !hints.is_stray(*node, contention),
        Ballot::Granted(_) | Ballot::Below { .. } => true,
    };
    let waiters = |node: &NodeId| match &round.ballots()[*node] {
        Ballot::Taken(contention) => contention.waiters,
        _ => 0,
    };
    let mut nodes = plan.order.iter().copied().filter(may_have_queue);
    if nodes.clone().count() <= plan.settings.majority() {
        // The head of the queue will need all of these nodes, and can wait only at later ones, so choose the first.
        return nodes.next();
    }
    // `max_by_key` returns the last of several equal ones, hence `rev`.
    nodes.rev().max_by_key(waiters)
}

/// The verdict on a newcomer's round. The queue node must grant too, or a client that releases and immediately reacquires would
/// always overtake the waiters.
pub(super) fn verdict(plan: &Plan, hints: &Hints, round: &Round, now: Instant) -> Verdict {
    if awaits_first_node_until(plan, round).is_some_and(|until| now < until) {
        return Verdict::Pending;
    }
    match queue_node(plan, hints, round).map(|node| &round.ballots()[node]) {
        Some(Ballot::Taken(_)) if round.is_settled() => Verdict::Lost,
        Some(Ballot::Taken(_) | Ballot::Asked { .. }) if now < round.valid_until() => Verdict::Pending,
        _ => round.verdict(now),
    }
}

/// When [`verdict`] may change without a reply.
pub(super) fn deadline(plan: &Plan, round: &Round) -> Instant {
    awaits_first_node_until(plan, round).map_or(round.deadline(), |until| until.min(round.deadline()))
}

/// The extended deadline for the first node's reply, when a non-blocking acquire has lost to a simultaneous one. If that node
/// granted ours, the rival backs off, so giving up early would leave neither with the lock.
fn awaits_first_node_until(plan: &Plan, round: &Round) -> Option<Instant> {
    let settles_at = round.settles_at()?;
    let awaits = plan.limit == WaitLimit::None
        && matches!(round.ballots()[*plan.order.first()?], Ballot::Asked { .. })
        && round.verdict(round.started()) == Verdict::Lost
        && round.contention()?.ttl_ms.abs_diff(plan.settings.ttl_ms) <= SIMULTANEOUS_MS;
    awaits.then(|| settles_at.plus_ms(SIMULTANEOUS_MS))
}
