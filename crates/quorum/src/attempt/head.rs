//! The head of the queue has the queue node's lease. If it loses a round, it keeps its leases and repeats the round.
//!
//! Meanwhile it waits at the next node that refused. That ends the pause as soon as the last holder's release arrives there, and
//! keeps a holder that cannot reach the queue node from taking the lock again and again.
//!
//! A head waits only at a node that follows all of its leases in the lock's node order, so two heads cannot deadlock.

use lockfence_core::clock::Instant;

use super::hints::Hints;
use super::plan::{Backoff, Plan};
use crate::message::{Command, Outbox, OwnerId, Reply, SendId};
use crate::nodes::NodeId;
use crate::outcome::WaitLimit;
use crate::round::{Ballot, Round};
use crate::settings::Context;

/// How many times the head repeats the round if it has no node to wait at.
const REPEATS: u32 = 8;

/// How long the head retries while one node is failing and an earlier one refuses. It then joins that earlier node's queue, whose
/// head may be waiting for this one.
const MERGES_AFTER_US: u64 = 100_000;

/// The minimum number of repeats for a non-blocking acquire.
const TRY_REPEATS: u32 = 3;

/// The shortest first pause.
const PAUSE_MIN_US: u64 = 100;

/// The shortest first pause while waiting at a node. A round that wins before that wait returns must close its connection.
const PAUSE_MIN_WAITING_US: u64 = 2_000;

pub(super) enum AfterLoss {
    RepeatsAt(Instant),
    GivesUp { queues_at: Option<NodeId> },
}

/// The wait at the next node.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
enum Wait {
    None,
    Open(NodeId, SendId),
    /// The wait at this node has ended. The head does not wait there again until after a pause.
    Ended(NodeId),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(super) struct Head {
    /// The queue node.
    pub(super) node: NodeId,
    pub(super) owner: OwnerId,
    since: Instant,
    /// How long the first lost round took.
    round_us: Option<u64>,
    backoff: Backoff,
    wait: Wait,
}

impl Head {
    pub(super) fn new(node: NodeId, owner: OwnerId, since: Instant) -> Self {
        Self { node, owner, since, round_us: None, backoff: Backoff::default(), wait: Wait::None }
    }

    pub(super) const fn has_lost_before(&self) -> bool {
        self.backoff.pauses() > 0
    }

    /// How many times the next round doubles the grace period for slow nodes. After a grant, they are probably not needed.
    pub(super) const fn lost_before(&self) -> u32 {
        if matches!(self.wait, Wait::Ended(_)) { 0 } else { self.backoff.pauses() }
    }

    /// Decides what follows a lost round that a majority has answered.
    pub(super) fn after_loss(
        &mut self,
        plan: &Plan,
        hints: &Hints,
        round: &Round,
        cx: &mut Context<'_>,
        out: &mut Outbox,
    ) -> AfterLoss {
        if !round.may_have_lease().contains(&self.node) {
            return AfterLoss::GivesUp { queues_at: None };
        }
        let now = cx.mono();
        let refuses = |node: &NodeId| match &round.ballots()[*node] {
            Ballot::Taken(refusal) => !hints.is_stray(*node, refusal),
            _ => false,
        };
        let after_leases = plan.order.rsplit(|node| *node == self.node || round.has_granted(*node)).next();
        let next = after_leases.and_then(|nodes| nodes.iter().copied().find(refuses));
        let next = next.filter(|_| plan.limit != WaitLimit::None);
        let is_outvoted = plan.order.iter().copied().filter(refuses).count() >= plan.settings.majority();
        // Leave this queue if outvoted, or if the granted tokens are too far apart: these leases only block a head that could
        // win.
        let moves = is_outvoted || (round.is_any_below() && plan.order.iter().any(refuses));
        let queues_at =
            plan.order.iter().copied().find(|node| refuses(node) || (*node == self.node && !moves));
        // Two queues whose heads need each other's node merge at the earlier one.
        let has_lasted = self.has_lost_before()
            && now.since_us(self.since) >= MERGES_AFTER_US
            && round.answers() < plan.settings.nodes;
        let has_queue =
            |node| matches!(&round.ballots()[node], Ballot::Taken(it) if it.waiters > 0 || has_lasted);
        let merges = plan.limit != WaitLimit::None && next.is_none() && queues_at.is_some_and(has_queue);
        if merges || !self.goes_on(plan, next, now) {
            return AfterLoss::GivesUp { queues_at };
        }
        self.wait_at(next, plan, now, out);
        let round_us = *self.round_us.get_or_insert(now.since_us(round.started()));
        let min_us = if matches!(self.wait, Wait::Open(..)) { PAUSE_MIN_WAITING_US } else { PAUSE_MIN_US };
        AfterLoss::RepeatsAt(self.backoff.pause_from(round_us.max(min_us), &plan.settings, cx))
    }

    fn goes_on(&self, plan: &Plan, next: Option<NodeId>, now: Instant) -> bool {
        let (repeats, head_for_us) = (self.backoff.pauses(), now.since_us(self.since));
        match (plan.limit, next) {
            // Retry for long enough that one of several simultaneous clients wins.
            (WaitLimit::None, _) => repeats < TRY_REPEATS || head_for_us < plan.settings.node_timeout_us / 4,
            // Give up after one TTL: the holder tolerates fewer node failures while this head has the queue node's lease.
            (_, Some(_)) => head_for_us < plan.settings.ttl_us(),
            (_, None) => repeats < REPEATS,
        }
    }

    fn wait_at(&mut self, next: Option<NodeId>, plan: &Plan, now: Instant, out: &mut Outbox) {
        if matches!(self.wait, Wait::Open(node, _) | Wait::Ended(node) if Some(node) == next) {
            return;
        }
        self.stop_waiting(out);
        if let Some(node) = next {
            let command = Command::Acquire {
                owner: self.owner,
                min_token: None,
                wait_ms: Some(plan.wait_ms(now)),
                waited_ms: None,
            };
            self.wait = Wait::Open(node, out.send(node, command, None));
        }
    }

    pub(super) fn waits_with(&self, id: SendId) -> bool {
        matches!(self.wait, Wait::Open(_, open) if open == id)
    }

    /// Takes the reply to the wait. Returns whether a new round should begin at once.
    pub(super) const fn wait_ended(&mut self, reply: &Reply) -> bool {
        if let Wait::Open(node, _) = self.wait {
            self.wait = Wait::Ended(node);
        }
        matches!(reply, Reply::Granted { .. })
    }

    pub(super) const fn after_pause(mut self) -> Self {
        if let Wait::Ended(_) = self.wait {
            self.wait = Wait::None;
        }
        self
    }

    pub(super) fn stop_waiting(&mut self, out: &mut Outbox) {
        if let Wait::Open(_, id) = core::mem::replace(&mut self.wait, Wait::None) {
            out.abandon(id);
        }
    }

    /// Gives up the wait, and the leases at all nodes.
    pub(super) fn leave(&mut self, plan: &Plan, out: &mut Outbox) {
        if let Wait::Open(_, id) = core::mem::replace(&mut self.wait, Wait::None) {
            out.withdraw(id, self.owner);
        }
        out.release(self.owner, plan.order.clone());
    }
}
