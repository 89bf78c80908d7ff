//! Getting a lock. This file has the phases and the transitions between them.
//!
//! 1. [`join`]: a round at all nodes. If a majority grants, the lock is won in one round trip. Otherwise the round shows
//!    which node has the lock's queue. (Without one queue, clients that each hold a minority would block each other.)
//! 2. [`place`]: wait in that queue, and watch for a [`stray`] lease.
//! 3. [`head`]: when the queue node grants, rounds at all nodes under the same owner.
//!
//! A waiter skips the first round if it has fresh [`Hints`]. If the queue node of a quorum fails, the
//! attempt pauses and begins again with a round.

mod head;
mod hints;
mod join;
mod place;
mod plan;
mod stray;

use crate::machine::Machine;
use lockfence_core::clock::{Instant, sooner};

use crate::causes::Causes;
use crate::message::{Effect, Outbox, OwnerId, Reply, SendId};
use crate::outcome::{Outcome, WaitLimit};
use crate::round::{Ballot, Grant, Round, Verdict};
use crate::settings::Context;
use head::{AfterLoss, Head};
pub use hints::Hints;
use place::{News, Place};
use plan::Backoff;
pub use plan::Plan;

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
enum Phase {
    Asking {
        round: Round,
        head: Option<Head>,
    },
    /// A pause before the next round. The head of the queue keeps its owner and leases during the pause.
    Pausing {
        until: Instant,
        head: Option<Head>,
    },
    Queued(Place),
    Ended(Option<Outcome>),
}

/// An attempt to get a lock.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Attempt {
    plan: Plan,
    phase: Phase,
    /// The pauses before it begins again.
    backoff: Backoff,
    hints: Hints,
    causes: Causes,
    out: Outbox,
}

impl Attempt {
    /// Begins the attempt. `hints` are the [`Self::hints`] of this client's last attempt for the same lock, if it has any.
    pub fn start(plan: Plan, hints: Hints, cx: &mut Context<'_>) -> Self {
        let causes = Causes::new(plan.settings);
        let (backoff, out) = Default::default();
        let mut attempt = Self { plan, phase: Phase::Ended(None), backoff, hints, causes, out };
        match join::known_queue_node(&attempt.plan, &attempt.hints, cx.mono()) {
            Some(node) => {
                attempt.causes.not_answered_yet(node);
                attempt.phase = Phase::Queued(Place::take(&attempt.plan, node, cx, &mut attempt.out));
            }
            None => attempt.ask_all(None, cx),
        }
        attempt
    }

    /// How it ended, if it has. Returned only once.
    pub fn outcome(&mut self) -> Option<Outcome> {
        if let Phase::Ended(outcome) = &mut self.phase { outcome.take() } else { None }
    }

    /// [`Outcome::NoQuorum`], while too few nodes have answered.
    pub fn outage(&self) -> Option<Outcome> {
        Some(self.causes.outcome(Outcome::Held)).filter(|outcome| matches!(outcome, Outcome::NoQuorum(_)))
    }

    /// What the next attempt for this lock should know.
    #[must_use]
    pub const fn hints(&self) -> &Hints {
        &self.hints
    }

    /// Cancels the attempt and releases all leases that it may have.
    pub fn cancel(&mut self, _: &mut Context<'_>) {
        if !matches!(self.phase, Phase::Ended(_)) {
            self.end(Outcome::Cancelled);
        }
    }

    fn proceed(&mut self, cx: &mut Context<'_>) {
        let now = cx.mono();
        if let Phase::Asking { round, head } = &mut self.phase {
            let verdict = match head {
                Some(_) => round.verdict(now),
                None => join::verdict(&self.plan, &self.hints, round, now),
            };
            match verdict {
                Verdict::Pending => {}
                Verdict::Won(token) => {
                    head.iter_mut().for_each(|head| head.stop_waiting(&mut self.out));
                    let grant = round.grant(token, core::mem::take(&mut self.out));
                    self.phase = Phase::Ended(Some(Outcome::Won(grant)));
                }
                Verdict::Lost => self.round_lost(cx),
            }
        }
        if self.plan.limit.ends_at().is_some_and(|at| at <= now) && !matches!(self.phase, Phase::Ended(_)) {
            if let Phase::Asking { round, .. } = &self.phase {
                self.causes.note_unfinished(round);
            }
            self.end(self.causes.outcome(Outcome::TimedOut));
        }
    }

    fn round_lost(&mut self, cx: &mut Context<'_>) {
        let Phase::Asking { round, head } = &mut self.phase else { return };
        self.causes.note_round(round);
        let queue_node = join::queue_node(&self.plan, &self.hints, round);
        // A client that got the queue node's lease is the head of the queue, even if it never waited there.
        if let (None, Some(node)) = (&head, queue_node.filter(|node| round.has_granted(*node))) {
            *head = Some(Head::new(node, round.owner(), round.started()));
        }
        let queues_at = match head {
            // A node that temporarily grants no locks may still queue waiters.
            None if self.plan.settings.nodes == 1 => self.plan.order.first().copied(),
            _ if !round.has_quorum() => None,
            None => queue_node,
            Some(head) => match head.after_loss(&self.plan, &self.hints, round, cx, &mut self.out) {
                AfterLoss::RepeatsAt(until) => {
                    self.phase = Phase::Pausing { until, head: Some(*head) };
                    return;
                }
                AfterLoss::GivesUp { queues_at } => queues_at,
            },
        };
        if let Some(refused) = self.causes.refused_for_good() {
            self.end(refused);
        } else if self.plan.limit == WaitLimit::None {
            self.end(self.causes.outcome(Outcome::Held));
        } else if let Some(node) = queues_at {
            let is_late = |node| matches!(round.ballots()[node], Ballot::Asked { .. });
            self.hints.queued_at(node, is_late, cx.mono());
            self.let_go();
            self.phase = Phase::Queued(Place::take(&self.plan, node, cx, &mut self.out));
        } else {
            self.begin_again(cx);
        }
    }

    fn on_news(&mut self, news: News, cx: &mut Context<'_>) {
        let Phase::Queued(place) = &mut self.phase else { return };
        self.backoff.start_over_if_lasted(place.since, cx.mono());
        match news {
            News::Won { token, free_slots, sent } => {
                let out = core::mem::take(&mut self.out);
                let grant =
                    Grant::of_one_node(&self.plan.settings, place.owner, token, free_slots, sent, out);
                self.phase = Phase::Ended(Some(Outcome::Won(grant)));
            }
            // The lease began at an unknown time during the wait, so a new round must restart it.
            News::Granted => {
                let head = Head::new(place.node, place.owner, cx.mono());
                self.ask_all(Some(head), cx);
            }
            News::Stray(owner) => {
                self.hints.found_stray(place.node, owner);
                self.begin_again(cx);
            }
            News::TooOld => self.end(self.causes.refused()),
            News::Failed => self.begin_again(cx),
        }
    }

    fn ask_all(&mut self, head: Option<Head>, cx: &mut Context<'_>) {
        let (owner, lost_before): (OwnerId, u32) = match head {
            Some(head) => (head.owner, head.lost_before()),
            None => (cx.owner(), self.backoff.pauses()),
        };
        let settings = self.plan.settings;
        let min_token = settings.min_token(cx.now, self.plan.seen);
        let waited_ms = self.plan.waited_ms(cx.mono()).filter(|_| self.plan.limit == WaitLimit::None);
        let round =
            Round::start(settings, owner, min_token, waited_ms, lost_before, cx.mono(), &mut self.out);
        self.phase = Phase::Asking { round, head };
    }

    fn begin_again(&mut self, cx: &mut Context<'_>) {
        self.let_go();
        self.hints.forget_queue();
        self.phase = Phase::Pausing { until: self.backoff.pause(&self.plan.settings, cx), head: None };
    }

    fn end(&mut self, outcome: Outcome) {
        self.let_go();
        self.phase = Phase::Ended(Some(outcome));
    }

    /// Ends this phase's waits, and releases the place and all leases that its owner may have.
    fn let_go(&mut self) {
        match &mut self.phase {
            Phase::Asking { head: Some(head), .. } | Phase::Pausing { head: Some(head), .. }
                if head.has_lost_before() =>
            {
                head.leave(&self.plan, &mut self.out);
            }
            Phase::Asking { round, head } => {
                let mut nodes = round.may_have_lease();
                nodes.extend(head.map(|head| head.node).filter(|node| !nodes.contains(node)));
                self.out.release(round.owner(), nodes);
            }
            Phase::Queued(place) => place.leave(&mut self.out),
            Phase::Pausing { .. } | Phase::Ended(_) => {}
        }
    }
}

impl Machine for Attempt {
    fn effect(&mut self) -> Option<Effect> {
        self.out.pop()
    }

    fn deadline(&self) -> Option<Instant> {
        let next = match &self.phase {
            Phase::Asking { round, head: None } => join::deadline(&self.plan, round),
            Phase::Asking { round, head: Some(_) } => round.deadline(),
            Phase::Pausing { until, .. } => *until,
            Phase::Queued(place) => place.deadline(),
            Phase::Ended(_) => return None,
        };
        sooner(Some(next), self.plan.limit.ends_at())
    }

    fn on_reply(&mut self, cx: &mut Context<'_>, id: SendId, reply: Reply) {
        match &mut self.phase {
            Phase::Asking { head: Some(head), .. } | Phase::Pausing { head: Some(head), .. }
                if head.waits_with(id) =>
            {
                if head.wait_ended(&reply) {
                    let head = *head;
                    self.ask_all(Some(head), cx);
                }
            }
            Phase::Asking { round, .. } => round.on_reply(id, reply, cx.mono(), &mut self.out),
            Phase::Queued(place) => {
                if place.waits_with(id) {
                    self.causes.note_reply(place.node, &reply);
                }
                if let Some(news) = place.on_reply(&self.plan, id, &reply, cx, &mut self.out) {
                    self.on_news(news, cx);
                }
            }
            Phase::Pausing { .. } | Phase::Ended(_) => {}
        }
        self.proceed(cx);
    }

    fn on_time(&mut self, cx: &mut Context<'_>) {
        let now = cx.mono();
        match &mut self.phase {
            Phase::Asking { round, .. } => round.on_time(now, &mut self.out),
            Phase::Pausing { until, head } if *until <= now => {
                let head = head.map(Head::after_pause);
                self.ask_all(head, cx);
            }
            Phase::Queued(place) => place.on_time(&self.plan, now, &mut self.out),
            Phase::Pausing { .. } | Phase::Ended(_) => {}
        }
        self.proceed(cx);
    }
}
