//! A waiter's position ("place") in one node's queue, which it keeps with a series of short requests.
//!
//! Each request has `KEEP`, so the place lasts from one request to the next, and ends soon after this client falls silent.

use lockfence_core::clock::Instant;
use lockfence_core::limits;

use super::plan::{Backoff, Plan};
use super::stray::StrayWatch;
use crate::message::{Command, FailureKind, Outbox, OwnerId, Reply, SendId};
use crate::nodes::NodeId;
use crate::owner::Owner;
use crate::settings::Context;

/// What a reply means for the attempt.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum News {
    /// The only node granted this token quickly enough for the lease to count from the given send time.
    Won {
        token: u64,
        free_slots: usize,
        sent: Instant,
    },
    Granted,
    /// The queue is blocked by a lease of this owner, who does not hold the lock.
    Stray(Owner),
    /// The node cannot queue this waiter. Another round would only lead to the same node again.
    TooOld,
    Failed,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
enum Step {
    Asked { id: SendId, sent: Instant, wait_us: u64 },
    Pausing { until: Instant },
}

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(super) struct Place {
    pub(super) node: NodeId,
    pub(super) owner: OwnerId,
    pub(super) since: Instant,
    step: Step,
    /// The pauses after requests that end early.
    backoff: Backoff,
    /// Whether a request that has ended may have left a place or a lease.
    may_be_known: bool,
    stray: StrayWatch,
}

impl Place {
    /// Queues at `node`: as the first step of an attempt, or after a round.
    pub(super) fn take(plan: &Plan, node: NodeId, cx: &mut Context<'_>, out: &mut Outbox) -> Self {
        let now = cx.mono();
        let mut place = Self {
            node,
            owner: cx.owner(),
            since: now,
            step: Step::Pausing { until: now },
            backoff: Backoff::default(),
            may_be_known: false,
            stray: StrayWatch::new(plan.settings.nodes, node),
        };
        // Wait for at most half of the time left. Without a reply by the deadline, a held lock looks like an unresponsive node.
        place.ask(plan, plan.limit.left_us(now) / 2, now, out);
        place
    }

    pub(super) const fn deadline(&self) -> Instant {
        match self.step {
            Step::Asked { sent, .. } => sent.plus_ms(limits::TTL_MS_MAX),
            Step::Pausing { until } => until,
        }
    }

    pub(super) fn on_time(&mut self, plan: &Plan, now: Instant, out: &mut Outbox) {
        if self.deadline() <= now {
            if let Step::Asked { id, .. } = self.step {
                out.abandon(id);
            }
            self.ask(plan, plan.limit.left_us(now), now, out);
        }
    }

    pub(super) fn waits_with(&self, id: SendId) -> bool {
        matches!(self.step, Step::Asked { id: open, .. } if open == id)
    }

    pub(super) fn on_reply(
        &mut self,
        plan: &Plan,
        id: SendId,
        reply: &Reply,
        cx: &mut Context<'_>,
        out: &mut Outbox,
    ) -> Option<News> {
        let (now, settings) = (cx.mono(), &plan.settings);
        let (Step::Asked { sent, wait_us, .. }, true) = (self.step, self.waits_with(id)) else {
            return self.stray.on_look(settings, id, reply).map(News::Stray);
        };
        self.step = Step::Pausing { until: now };
        self.may_be_known |= !matches!(reply, Reply::Failed(failure) if !failure.kind.may_have_happened());
        match reply {
            Reply::Granted { token, free_slots }
                if plan.needs_no_round() && now.since_us(sent) <= settings.ttl_us() / 3 =>
            {
                return Some(News::Won { token: *token, free_slots: *free_slots, sent });
            }
            Reply::Granted { .. } => return Some(News::Granted),
            Reply::Taken(contention) => {
                self.backoff.start_over_if_lasted(sent, now);
                self.stray.look(settings, contention, out);
            }
            Reply::Failed(failure) if failure.kind == FailureKind::TooOld => return Some(News::TooOld),
            Reply::Failed(failure) if self.outlasts(plan, failure.kind) => {}
            Reply::Failed(_) | Reply::Done(_) => return Some(News::Failed),
        }
        if matches!(reply, Reply::Taken(_)) && now.since_us(sent) >= wait_us / 2 {
            self.ask(plan, plan.limit.left_us(now), now, out);
        } else {
            self.step = Step::Pausing { until: self.backoff.pause(settings, cx) };
        }
        None
    }

    /// Whether to ask the same node again after that failure. On a quorum, another node can take over the queue.
    const fn outlasts(&self, plan: &Plan, failure: FailureKind) -> bool {
        match failure {
            FailureKind::Refused => plan.settings.nodes == 1 || self.backoff.pauses() == 0,
            FailureKind::NotSent | FailureKind::Unknown => plan.settings.nodes == 1,
            FailureKind::TooFarAhead
            | FailureKind::Fatal
            | FailureKind::TooOld
            | FailureKind::NotUnderstood => false,
        }
    }

    fn ask(&mut self, plan: &Plan, at_most_us: u64, now: Instant, out: &mut Outbox) {
        let wait_us = plan.settings.wait_us().min(at_most_us);
        let answer_by = plan.settings.node_deadline(now.plus_us(wait_us));
        let id = out.keep(self.node, self.command(plan, wait_us.div_ceil(1000).max(1)), answer_by);
        self.step = Step::Asked { id, sent: now, wait_us };
    }

    fn command(&self, plan: &Plan, wait_ms: u64) -> Command {
        let min_token = plan.needs_no_round().then(|| plan.seen.saturating_add(1));
        Command::Acquire {
            owner: self.owner,
            min_token,
            wait_ms: Some(wait_ms),
            waited_ms: plan.waited_ms(self.since),
        }
    }

    /// Gives up the place, and the lease if it has just been granted.
    pub(super) fn leave(&self, out: &mut Outbox) {
        if let Step::Asked { id, .. } = self.step {
            out.withdraw(id, self.owner);
        }
        if self.may_be_known || matches!(self.step, Step::Asked { .. }) {
            out.release(self.owner, vec![self.node]);
        }
    }
}
