//! Getting a lock.
//!
//! 1. *Try*: a round at all nodes. If a majority grants, the lock is won in one round trip. Otherwise the try releases the
//!    nodes that granted.
//! 2. *Queue* at one node with WAIT: where others wait, or else at the first node that answers, in an order given by the
//!    lock's name. That node's queue is the lock's queue. (Without one, clients that each hold a minority would block each
//!    other.) About once a second the waiter checks that it is still in the queue.
//! 3. *Head of the queue*: when the queue node grants, a round at all nodes under the same owner. A client that tries at
//!    that moment may have the other nodes for one round trip, so the head asks again after about as long.
//!
//! A try that wins a majority without the queue node gives way: the head of the queue has that node. Otherwise a client
//! that releases and asks again at once would always win.
//!
//! With one node, a waiter can skip the try and the round: see [`Attempt::start_in_queue`].
//!
//! After any other failure, the attempt pauses and starts again with a try.

use lockfence_core::clock::{Instant, sooner};
use lockfence_core::limits;

use super::message::{
    Command, Contention, Effect, Failure, FailureKind, Outbox, OwnerId, Reply, SendId, WAIT_FOREVER_MS,
};
use super::nodes::{NodeId, PerNode};
use super::round::{Ballot, Grant, Round, Verdict};
use super::settings::{Context, Settings};
use crate::owner::Owner;

/// How often the head of the queue asks again before it gives up its place.
const HEAD_ROUNDS: u32 = 8;

/// The least for a client that does not wait.
const TRY_ROUNDS: u32 = 3;

/// Tries that are at most this far apart count as simultaneous.
const SIMULTANEOUS_MS: u64 = 50;

/// The first pause before it starts again.
const PAUSE_US: u64 = 1_000;

/// The shortest pause.
const PAUSE_MIN_US: u64 = 100;

/// The longest pause, unless the node timeout is shorter.
const PAUSE_MAX_US: u64 = 1_000_000;

/// Pauses start over after a wait that lasted this long.
const LASTING_US: u64 = 100_000;

/// Shown in errors.
const BELOW: &str = "granted, but another node's tokens are more than 10 s ahead of its clock, as they are for 20 s after \
                     a start: try again then";

/// How long to wait for a lock.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum WaitLimit {
    /// Not at all.
    None,
    /// Until then.
    Until(Instant),
    /// Without limit.
    Forever,
}

impl WaitLimit {
    /// How long the wait may still last, in µs.
    pub(crate) fn left_us(self, now: Instant) -> u64 {
        match self {
            Self::None => 0,
            Self::Until(at) => at.since_us(now),
            Self::Forever => u64::MAX,
        }
    }
}

/// How an attempt ended.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum Outcome {
    /// The lock is held.
    Won(Grant),
    /// Another client has it, and waiting was not asked for.
    Held(Option<Contention>),
    /// Another client had it until the wait timed out.
    TimedOut(Option<Contention>),
    /// Too few nodes answered. Says why, for each that did not.
    NoQuorum(PerNode<Option<Failure>>),
    /// So many nodes will refuse it again that no majority is left.
    Refused(PerNode<Option<Failure>>),
    /// It was cancelled.
    Cancelled,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
enum Phase {
    /// All nodes are asked. `head_of`: the queue node, if this is the head of its queue.
    Asking {
        round: Round,
        head_of: Option<NodeId>,
    },
    /// A pause before the next round. The head of a queue keeps its owner, and so its leases.
    Pausing {
        until: Instant,
        head: Option<(NodeId, OwnerId)>,
    },
    Queued(Queued),
    Ended(Option<Outcome>),
}

/// A place in the queue of one node.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
struct Queued {
    node: NodeId,
    owner: OwnerId,
    wait: SendId,
    since: Instant,
    /// Whether the attempt began here, without a try.
    is_first_request: bool,
    /// The open request that checks whether the node still has this waiter.
    probe: Option<SendId>,
    /// When to send the next one, or to stop waiting for its answer.
    next_probe: Instant,
}

/// An attempt to get a lock.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Attempt {
    settings: Settings,
    order: Vec<NodeId>,
    limit: WaitLimit,
    /// Until then a head that does not wait asks again, so that of clients that try at the same moment one wins.
    insists_until: Instant,
    /// The highest token of any grant that this client has had.
    seen: u64,
    phase: Phase,
    /// How often it has paused. Each pause is twice as long as the one before.
    pauses: u32,
    /// Whether it has queued since the last pause: it does not queue again without one.
    has_queued: bool,
    /// Why the last round failed, for each node.
    failures: PerNode<Option<Failure>>,
    contention: Option<Contention>,
    out: Outbox,
}

impl Attempt {
    /// Begins. `order` is the lock's order of nodes ([`super::order`]), `seen` the highest token of any grant that this
    /// client has had.
    pub fn start(
        settings: Settings,
        order: Vec<NodeId>,
        limit: WaitLimit,
        seen: u64,
        cx: &mut Context<'_>,
    ) -> Self {
        let mut attempt = Self::new(settings, order, limit, seen, cx.mono());
        let owner = cx.owner();
        attempt.ask_all(owner, None, cx);
        attempt
    }

    /// As [`Self::start`], but a waiter on one node queues at once. If the grant comes within a third of the ttl, the lease
    /// counts from the sending of that one request.
    pub fn start_in_queue(
        settings: Settings,
        order: Vec<NodeId>,
        limit: WaitLimit,
        seen: u64,
        cx: &mut Context<'_>,
    ) -> Self {
        let now = cx.mono();
        let wait_us = limit.left_us(now);
        // A wait that times out must have had time for a probe, which tells a held lock from a silent node.
        let node = match order[..] {
            [node] if wait_us > settings.node_timeout_us / 2 => node,
            _ => return Self::start(settings, order, limit, seen, cx),
        };
        let mut attempt = Self::new(settings, order, limit, seen, now);
        attempt.failures[node] = Some(Failure::timed_out());
        let queued = attempt.queue(node, Some(seen.saturating_add(1)), cx);
        let next_probe = queued.next_probe.min(now.plus_us(wait_us / 2));
        attempt.phase = Phase::Queued(Queued { is_first_request: true, next_probe, ..queued });
        attempt
    }

    fn new(settings: Settings, order: Vec<NodeId>, limit: WaitLimit, seen: u64, now: Instant) -> Self {
        Self {
            settings,
            order,
            limit,
            insists_until: now.plus_us(settings.node_timeout_us / 4),
            seen,
            phase: Phase::Ended(None),
            pauses: 0,
            has_queued: false,
            failures: PerNode::new(settings.nodes, |_| None),
            contention: None,
            out: Outbox::default(),
        }
    }

    /// The next thing to do.
    pub fn effect(&mut self) -> Option<Effect> {
        self.out.pop()
    }

    /// How it ended, if it has. Returned only once.
    pub fn outcome(&mut self) -> Option<Outcome> {
        if let Phase::Ended(outcome) = &mut self.phase { outcome.take() } else { None }
    }

    /// When to call [`Self::on_time`]; `None` after the end.
    #[must_use]
    pub fn deadline(&self) -> Option<Instant> {
        let next = match &self.phase {
            Phase::Asking { round, .. } => {
                sooner(Some(round.deadline()), self.awaits_queue_node_until(round))?
            }
            Phase::Pausing { until, .. } => *until,
            Phase::Queued(queued) => queued.next_probe,
            Phase::Ended(_) => return None,
        };
        sooner(Some(next), self.ends_at())
    }

    /// Takes a reply.
    pub fn on_reply(&mut self, cx: &mut Context<'_>, id: SendId, reply: Reply) {
        match &mut self.phase {
            Phase::Asking { round, .. } => round.on_reply(id, reply, cx.mono(), &mut self.out),
            Phase::Queued(queued) if queued.wait == id || queued.probe == Some(id) => {
                let queued = *queued;
                self.on_queue_reply(queued, id, reply, cx);
            }
            Phase::Queued(_) | Phase::Pausing { .. } | Phase::Ended(_) => {}
        }
        self.proceed(cx);
    }

    /// Does what is due.
    pub fn on_time(&mut self, cx: &mut Context<'_>) {
        let now = cx.mono();
        match &mut self.phase {
            Phase::Asking { round, .. } => round.on_time(now, &mut self.out),
            Phase::Pausing { until, head } if *until <= now => match head.take() {
                Some((node, owner)) => self.ask_all(owner, Some(node), cx),
                None => {
                    let owner = cx.owner();
                    self.ask_all(owner, None, cx);
                }
            },
            Phase::Queued(queued) if queued.next_probe <= now => {
                if queued.probe.is_some() {
                    self.leave_queue(cx);
                } else {
                    // This owner's lease comes back if it was granted; otherwise nothing happens.
                    let command = Command::Acquire { owner: queued.owner, min_token: None, wait_ms: None };
                    queued.next_probe = self.settings.node_deadline(now);
                    queued.probe = Some(self.out.send(queued.node, command, Some(queued.next_probe)));
                }
            }
            Phase::Pausing { .. } | Phase::Queued(_) | Phase::Ended(_) => {}
        }
        self.proceed(cx);
    }

    /// Cancels the attempt and releases all leases that it may have.
    pub fn cancel(&mut self, cx: &mut Context<'_>) {
        if !matches!(self.phase, Phase::Ended(_)) {
            self.end(Outcome::Cancelled, cx);
        }
    }

    const fn ends_at(&self) -> Option<Instant> {
        if let WaitLimit::Until(at) = self.limit { Some(at) } else { None }
    }

    fn ask_all(&mut self, owner: OwnerId, head_of: Option<NodeId>, cx: &Context<'_>) {
        let min_token = self.settings.min_token(cx.now, self.seen);
        let round = Round::start(self.settings, owner, min_token, self.pauses, cx.mono(), &mut self.out);
        self.phase = Phase::Asking { round, head_of };
    }

    fn proceed(&mut self, cx: &mut Context<'_>) {
        if let Phase::Asking { round, head_of } = &self.phase {
            match self.verdict(round, *head_of, cx.mono()) {
                Verdict::Pending => {}
                Verdict::Won(token) => {
                    let grant = round.grant(token, core::mem::take(&mut self.out));
                    self.phase = Phase::Ended(Some(Outcome::Won(grant)));
                }
                Verdict::Lost => self.round_lost(cx),
            }
        }
        if self.ends_at().is_some_and(|at| at <= cx.mono()) && !matches!(self.phase, Phase::Ended(_)) {
            self.time_out(cx);
        }
    }

    /// The state of the round. A try also needs the consent of the queue node.
    fn verdict(&self, round: &Round, head_of: Option<NodeId>, now: Instant) -> Verdict {
        if self.awaits_queue_node_until(round).is_some_and(|until| now < until) {
            return Verdict::Pending;
        }
        let verdict = round.verdict(now);
        if head_of.is_some() {
            return verdict;
        }
        match self.queue_node(round).map(|node| &round.ballots()[node]) {
            Some(Ballot::Taken(_)) if round.is_settled() => Verdict::Lost,
            Some(Ballot::Taken(_) | Ballot::Asked { .. }) if now < round.valid_until() => Verdict::Pending,
            _ => verdict,
        }
    }

    /// A client that does not wait, and has lost to a simultaneous try, gives the queue node more time. If that node has
    /// granted, the rival gives way, and neither would have the lock.
    fn awaits_queue_node_until(&self, round: &Round) -> Option<Instant> {
        let is_simultaneous =
            |rival: Contention| rival.ttl_ms.abs_diff(self.settings.ttl_ms) <= SIMULTANEOUS_MS;
        let settles_at = round.settles_at()?;
        let awaits = self.limit == WaitLimit::None
            && self.pauses == 0
            && matches!(round.ballots()[*self.order.first()?], Ballot::Asked { .. })
            && round.verdict(round.started()) == Verdict::Lost
            && contention(round).is_some_and(is_simultaneous);
        awaits.then(|| settles_at.plus_ms(SIMULTANEOUS_MS))
    }

    /// The node with the queue: the one with the most waiters, or the first in the lock's order.
    fn queue_node(&self, round: &Round) -> Option<NodeId> {
        let answers = |node: &NodeId| match round.ballots()[*node] {
            Ballot::Failed(_) => false,
            Ballot::Asked { .. } => !round.is_settled(),
            _ => true,
        };
        let waiters = |node: &NodeId| match &round.ballots()[*node] {
            Ballot::Taken(contention) => contention.waiters,
            _ => 0,
        };
        // `max_by_key` returns the last of several equal ones, hence `rev`.
        self.order.iter().copied().rev().filter(answers).max_by_key(waiters)
    }

    fn round_lost(&mut self, cx: &mut Context<'_>) {
        let Phase::Asking { round, head_of } = core::mem::replace(&mut self.phase, Phase::Ended(None)) else {
            return;
        };
        let has_quorum = self.record_round(&round);
        let queue_node = head_of.or_else(|| self.queue_node(&round));
        let leases = round.may_have_lease();
        // With the queue node's lease it is at the head of the queue, even if it has not waited there.
        let head_of = queue_node.filter(|node| leases.contains(node));
        let asks_again = match self.limit {
            WaitLimit::None => self.pauses < TRY_ROUNDS || cx.mono() < self.insists_until,
            WaitLimit::Until(_) | WaitLimit::Forever => self.pauses < HEAD_ROUNDS,
        };
        if let Some(node) = head_of.filter(|_| has_quorum && asks_again) {
            let took_us = cx.mono().since_us(round.started());
            return self.pause(took_us, Some((node, round.owner())), cx);
        }
        self.out.release(round.owner(), leases);
        match queue_node {
            _ if is_hopeless(&self.failures, &self.settings) => {
                self.end(Outcome::Refused(self.failures.clone()), cx);
            }
            _ if self.limit == WaitLimit::None => {
                let outcome = self.not_acquired(Outcome::Held);
                self.end(outcome, cx);
            }
            Some(node) if has_quorum && head_of.is_none() && !self.has_queued => {
                self.phase = Phase::Queued(self.queue(node, None, cx));
            }
            _ => self.pause(PAUSE_US, None, cx),
        }
    }

    /// Keeps the results of a round for errors. Returns whether a majority answered.
    fn record_round(&mut self, round: &Round) -> bool {
        let failure = |node| match &round.ballots()[node] {
            Ballot::Failed(failure) => Some(failure.clone()),
            // An earlier round may know more.
            Ballot::Asked { .. } => self.failures[node].clone().or_else(|| Some(Failure::timed_out())),
            Ballot::Below { .. } => Some(Failure::new(FailureKind::TooFarAhead, BELOW)),
            Ballot::Granted(_) | Ballot::Taken(_) => None,
        };
        self.failures = PerNode::new(self.settings.nodes, failure);
        self.contention = contention(round).or(self.contention.take());
        round.answered() >= self.settings.majority()
    }

    /// Why the lock was not acquired: another client has it, or too few nodes answer.
    fn not_acquired(&self, held: impl FnOnce(Option<Contention>) -> Outcome) -> Outcome {
        let failed = self.failures.count(|failure| failure.is_some());
        if self.settings.nodes.saturating_sub(failed) >= self.settings.majority() {
            held(self.contention.clone())
        } else {
            Outcome::NoQuorum(self.failures.clone())
        }
    }

    fn time_out(&mut self, cx: &mut Context<'_>) {
        // A round that is cut short says less than an earlier one that found the lock held.
        if let Phase::Asking { round, .. } = &self.phase
            && self.contention.is_none()
        {
            let round = round.clone();
            self.record_round(&round);
        }
        let outcome = self.not_acquired(Outcome::TimedOut);
        self.end(outcome, cx);
    }

    /// Ends the attempt and releases all leases that it may have.
    fn end(&mut self, outcome: Outcome, cx: &mut Context<'_>) {
        self.leave_queue(cx);
        match core::mem::replace(&mut self.phase, Phase::Ended(Some(outcome))) {
            Phase::Asking { round, .. } => self.out.release(round.owner(), round.may_have_lease()),
            Phase::Pausing { head: Some((_, owner)), .. } => self.out.release(owner, self.order.clone()),
            Phase::Pausing { .. } | Phase::Queued(_) | Phase::Ended(_) => {}
        }
    }

    fn queue(&mut self, node: NodeId, min_token: Option<u64>, cx: &mut Context<'_>) -> Queued {
        let owner = cx.owner();
        let command = Command::Acquire { owner, min_token, wait_ms: Some(self.wait_ms(cx.mono())) };
        let wait = self.out.send(node, command, None);
        let (since, next_probe) = (cx.mono(), cx.mono().plus_us(self.settings.probe_every_us()));
        self.has_queued = true;
        Queued { node, owner, wait, since, is_first_request: false, probe: None, next_probe }
    }

    /// Takes the reply to the waiting request, or to a probe.
    fn on_queue_reply(&mut self, queued: Queued, id: SendId, reply: Reply, cx: &mut Context<'_>) {
        let is_probe = id != queued.wait;
        let is_soon = cx.mono().since_us(queued.since) <= self.settings.ttl_us() / 3;
        // A node ends a wait in the same way if the lock is free but cannot be granted, as during a quarantine.
        let is_bare_timeout = !is_probe && matches!(reply, Reply::Taken(Contention { owner: None, .. }));
        // No round has told yet why the lock is not granted.
        if queued.is_first_request && !is_bare_timeout {
            (self.failures[queued.node], self.contention) = match &reply {
                Reply::Failed(failure) => (Some(failure.clone()), None),
                Reply::Taken(contention) => (None, Some(contention.clone())),
                Reply::Granted { .. } | Reply::Done(_) => (None, self.contention.take()),
            };
        }
        match reply {
            Reply::Granted { token } if !is_probe && queued.is_first_request && is_soon => {
                self.win_in_queue(queued, token)
            }
            Reply::Granted { .. } => self.become_head(cx),
            _ if is_probe && may_still_wait(&reply) => {
                let next_probe = cx.mono().plus_us(self.settings.probe_every_us());
                self.phase = Phase::Queued(Queued { probe: None, next_probe, ..queued });
            }
            // There is nothing to release.
            Reply::Failed(failure) if !failure.kind.may_have_happened() && queued.probe.is_none() => {
                self.end_wait(cx);
                self.pause(PAUSE_US, None, cx);
            }
            // The wait has ended, the node does not answer, or it has no waiters: the connection was cut silently.
            _ => self.leave_queue(cx),
        }
    }

    fn win_in_queue(&mut self, queued: Queued, token: u64) {
        let grant = Grant {
            owner: queued.owner,
            token,
            started: queued.since,
            valid_until: self.settings.lease_end(queued.since),
            tokens: PerNode::new(1, |_| Some(token)),
            tokens_may_be_higher: false,
            asked: PerNode::new(1, |_| None),
            out: core::mem::take(&mut self.out),
        };
        self.phase = Phase::Ended(Some(Outcome::Won(grant)));
    }

    /// How long the node lets it wait, in ms. A node refuses more than the longest ttl.
    fn wait_ms(&self, now: Instant) -> u64 {
        self.ends_at().map_or(WAIT_FOREVER_MS, |at| at.left_ms(now).clamp(1, limits::TTL_MS_MAX))
    }

    /// The queue node has granted. That lease began at an unknown time, so it is asked for again with all others.
    fn become_head(&mut self, cx: &mut Context<'_>) {
        if let Some((node, owner)) = self.end_wait(cx) {
            self.ask_all(owner, Some(node), cx);
        }
    }

    fn leave_queue(&mut self, cx: &mut Context<'_>) {
        if let Some((node, owner)) = self.end_wait(cx) {
            self.out.release(owner, vec![node]);
            self.pause(PAUSE_US, None, cx);
        }
    }

    fn end_wait(&mut self, cx: &Context<'_>) -> Option<(NodeId, OwnerId)> {
        let Phase::Queued(Queued { node, owner, wait, since, .. }) = self.phase else { return None };
        self.out.abandon(wait);
        if cx.mono().since_us(since) >= LASTING_US {
            self.pauses = 0;
        }
        Some((node, owner))
    }

    /// Pauses for about `first_us`, twice as long each time.
    fn pause(&mut self, first_us: u64, head: Option<(NodeId, OwnerId)>, cx: &mut Context<'_>) {
        let factor = 1_u64.checked_shl(self.pauses).unwrap_or(u64::MAX);
        let pause_us = first_us.max(PAUSE_MIN_US).saturating_mul(factor).min(self.settings.node_timeout_us);
        let pause_us = cx.jittered(pause_us.min(PAUSE_MAX_US));
        self.pauses = self.pauses.saturating_add(1);
        self.has_queued = false;
        self.phase = Phase::Pausing { until: cx.mono().plus_us(pause_us), head };
    }
}

/// Whether a node that answers so may still have a waiter. It refuses for a while if it lacks replicas or memory: those who
/// wait keep their places.
fn may_still_wait(reply: &Reply) -> bool {
    match reply {
        Reply::Taken(contention) => contention.waiters > 0,
        Reply::Failed(failure) => failure.kind == FailureKind::Refused,
        _ => false,
    }
}

/// Whether so many nodes refuse for good that no majority is left.
pub(super) fn is_hopeless(failures: &PerNode<Option<Failure>>, settings: &Settings) -> bool {
    let refusing = failures.count(|failure| failure.as_ref().is_some_and(|failure| failure.kind.is_final()));
    settings.nodes.saturating_sub(refusing) < settings.majority()
}

/// The holder that most nodes name, and the longest lease and queue that any of them reports.
fn contention(round: &Round) -> Option<Contention> {
    let taken = || {
        round.ballots().iter().filter_map(|(_, ballot)| match ballot {
            Ballot::Taken(contention) => Some(contention),
            _ => None,
        })
    };
    let named = |owner: &Option<Owner>| taken().filter(|other| other.owner == *owner).count();
    let most = taken().max_by_key(|contention| (named(&contention.owner), contention.ttl_ms))?;
    let waiters = taken().map(|contention| contention.waiters).max().unwrap_or(0);
    Some(Contention { waiters, ..most.clone() })
}
