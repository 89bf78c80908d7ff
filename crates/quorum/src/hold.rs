//! Keeping a lock: renewal, loss, release.
//!
//! Each renewal asks all nodes at once. A node keeps the lease for one ttl (less drift) after the last request that it
//! granted, counted from when that was sent. The lock is valid as long as a majority keeps it. Between renewals the nodes
//! are asked once a second whether the token is still valid, so that a lock that was broken or taken is soon known.
//!
//! # Only nodes that never lost the lease count
//! If a node loses the lease, another client may get the lock there. So this node gets a new ACQUIRE, but counts again only
//! after a later renewal has succeeded without it. If too few nodes count, the lock is lost.
//!
//! # A loss releases nothing
//! The leases that remain keep others out while the holder stops. [`Hold::release`] ends them.

use crate::cause::CauseKind;
use crate::machine::Machine;
use lockfence_core::clock::{Instant, sooner};

use crate::message::{Command, Effect, Failure, FailureKind, Outbox, OwnerId, Reply, SendId};
use crate::nodes::{NodeId, PerNode};
use crate::round::Grant;
use crate::settings::{Context, Settings};

/// How often the nodes are asked whether the token is still valid: once a second.
const CHECK_EVERY_US: u64 = 1_000_000;

/// The average minimum gap between checks across all of a client's locks, so that checks do not crowd out renewals.
const CHECK_SPACING_US: u64 = 1_000;

/// A renewal is due within the TTL divided by this, which leaves most of the lease for surviving an outage.
const RENEWAL_PART: u64 = 3;

/// The divisor after a failed renewal, and while a node lacks the lease.
const URGENT_RENEWAL_PART: u64 = 12;

/// The first delay before retrying a node that refused the lease. By then, a rival's failed attempt has released its lease.
const FIRST_RETAKE_US: u64 = 100_000;

/// The pause after a failed renewal is at most the remaining lease time divided by this.
const PART_OF_REST: u64 = 4;

/// Why a lock was lost.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum Loss {
    /// The lease expired: it was not to be renewed, or this program stalled.
    Expired,
    /// Too few nodes still have the lease: the lock was broken, another client has it, the key was deleted, or nodes lost
    /// their data.
    Broken(PerNode<Option<Failure>>),
    /// Too few nodes renewed it.
    NoQuorum(PerNode<Option<Failure>>),
}

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
enum Phase {
    Held,
    /// The reason, until it is fetched.
    Lost(Option<Loss>),
    Released,
}

/// The state of the lease at one node.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
enum LeaseState {
    /// Held since the lock was won, or since a majority renewed it without this node.
    Counts,
    /// Granted again after it was lost, by a reply that came at this time.
    New(Instant),
    Missing,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
enum Question {
    /// The request of the round that won the lock.
    Won,
    /// EXTEND, sent at this time.
    Extend(Instant),
    Acquire,
    Check,
}

/// One node, as the holder sees it.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
struct AtNode {
    lease: LeaseState,
    /// This owner's token there, if it is known.
    token: Option<u64>,
    /// When the last request that it granted was sent, if it has granted any.
    granted_at: Option<Instant>,
    /// Requests without an answer: of the last renewal, and the EXTENDs of earlier ones.
    open: Vec<(SendId, Question)>,
    /// When it last answered.
    answered_at: Instant,
    /// Since when it has refused the lease because another client has the lock there.
    refuses_since: Option<Instant>,
    failure: Option<Failure>,
}

/// A lock that is held.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Hold {
    settings: Settings,
    owner: OwnerId,
    token: u64,
    tokens_may_be_higher: bool,
    nodes: PerNode<AtNode>,
    /// When the last renewal that a majority granted was sent.
    granted_at: Instant,
    /// When the last renewal began.
    renewed_at: Instant,
    /// `None` if it is not renewed.
    next_renewal: Option<Instant>,
    checked_at: Instant,
    check_every_us: u64,
    phase: Phase,
    out: Outbox,
}

impl Hold {
    /// Starts holding `grant`, with automatic renewal if `renews` is set. Pass the attempt's late replies to this `Hold`.
    pub fn new(settings: Settings, grant: &Grant, renews: bool, cx: &mut Context<'_>) -> Self {
        let at_node = |node| AtNode {
            lease: if grant.tokens[node].is_some() { LeaseState::Counts } else { LeaseState::Missing },
            token: grant.tokens[node],
            granted_at: grant.tokens[node].map(|_| grant.started),
            open: grant.asked[node].iter().map(|id| (*id, Question::Won)).collect(),
            answered_at: grant.started,
            refuses_since: grant.refused[node].then_some(grant.started),
            failure: None,
        };
        let mut hold = Self {
            settings,
            owner: grant.owner,
            token: grant.token,
            tokens_may_be_higher: grant.tokens_may_be_higher,
            nodes: PerNode::new(settings.nodes, at_node),
            granted_at: grant.started,
            renewed_at: grant.started,
            next_renewal: None,
            checked_at: cx.mono(),
            check_every_us: CHECK_EVERY_US,
            phase: Phase::Held,
            out: grant.out.clone(),
        };
        hold.next_renewal = renews.then(|| hold.after_renewal(cx));
        hold
    }

    /// The fencing token: the same as long as the lock is held.
    #[must_use]
    pub const fn token(&self) -> u64 {
        self.token
    }

    /// Until when the lock is held; `None` once it is lost, released or expired.
    #[must_use]
    pub fn valid_until(&self, now: Instant) -> Option<Instant> {
        let until = self.ends_at();
        (self.phase == Phase::Held && now < until).then_some(until)
    }

    /// Why it was lost, if it was. Returned only once.
    pub fn loss(&mut self) -> Option<Loss> {
        if let Phase::Lost(loss) = &mut self.phase { loss.take() } else { None }
    }

    /// Releases it, or the leases that remain after a loss.
    pub fn release(&mut self) {
        if self.phase != Phase::Released {
            self.phase = Phase::Released;
            self.out.release(self.owner, self.all_nodes());
        }
    }

    /// Renews the lease now, even if it is not renewed otherwise. [`Self::extended`] tells the result.
    pub fn extend(&mut self, cx: &mut Context<'_>) {
        if self.valid_until(cx.mono()).is_some() {
            self.renew(self.all_nodes(), cx);
        }
    }

    /// The result of the renewal that began at `began`, or why the nodes failed; `None` while it is open.
    pub fn extended(&self, began: Instant, now: Instant) -> Option<Result<(), PerNode<Option<Failure>>>> {
        self.valid_until(now)?;
        if self.granted_at >= began {
            return Some(Ok(()));
        }
        let is_open = |at: &&AtNode| at.open.iter().any(|(_, question)| *question == Question::Extend(began));
        (self.nodes.count(is_open) == 0).then(|| Err(self.reasons(now)))
    }

    /// The loss to report if the lease expires. `None` while at least half of the TTL remains, as it does while renewals succeed.
    pub fn looming_loss(&self, now: Instant) -> Option<Loss> {
        (self.ends_at().since_us(now) < self.settings.ttl_us() / 2).then(|| self.expiry(now))
    }

    /// Adapts the checks to the number of locks that the client holds.
    pub fn space_checks(&mut self, locks: u64) {
        self.check_every_us = CHECK_EVERY_US.max(locks.saturating_mul(CHECK_SPACING_US));
    }

    fn take(&mut self, node: NodeId, question: Question, reply: Reply, now: Instant) {
        let at = &mut self.nodes[node];
        // The node has granted a later renewal, so this answer may be from a primary that was replaced.
        if matches!(question, Question::Extend(sent) if Some(sent) < at.granted_at) {
            return;
        }
        if !matches!(reply, Reply::Failed(_)) {
            at.answered_at = now;
        }
        if question != Question::Check {
            at.failure = None;
            at.refuses_since = matches!(reply, Reply::Taken(_)).then(|| at.refuses_since.unwrap_or(now));
        }
        match (question, reply) {
            (Question::Won, Reply::Granted { token, .. }) => {
                (at.lease, at.token, at.granted_at) =
                    (LeaseState::Counts, Some(token), Some(self.renewed_at));
            }
            (Question::Won, Reply::Done(true)) => {
                (at.lease, at.token) = (LeaseState::Counts, Some(self.token));
                at.granted_at = Some(self.renewed_at);
            }
            (Question::Extend(sent), Reply::Done(true)) => at.granted_at = Some(sent),
            // The lease may have a higher token. A renewal tells whether it is still there.
            (Question::Check, Reply::Done(false)) if self.tokens_may_be_higher => {
                at.token = None;
                self.next_renewal = self.next_renewal.map(|_| now);
            }
            (Question::Extend(_) | Question::Check, Reply::Done(false)) => {
                at.lease = LeaseState::Missing;
                at.open.clear(); // later answers are about the lost lease
            }
            (Question::Acquire, Reply::Granted { token, .. }) => {
                (at.lease, at.token, at.granted_at) =
                    (LeaseState::New(now), Some(token), Some(self.renewed_at));
            }
            (Question::Acquire, Reply::Taken(_)) => {}
            // The user lacks permission for `FENCE.CHECK`. Stop checking, to avoid filling the server's `ACL LOG`.
            (Question::Check, Reply::Failed(failure)) if failure.kind.is_final() => at.token = None,
            (Question::Check | Question::Won, _) => {}
            (_, Reply::Failed(failure)) => at.failure = Some(failure),
            (_, other) => at.failure = Some(Failure::unexpected(&other)),
        }
    }

    fn proceed(&mut self, cx: &mut Context<'_>) {
        let Some(at) = self.granted_by_majority() else {
            return self.lose(Loss::Broken(self.reasons(cx.mono())));
        };
        let is_renewed = at > self.granted_at;
        self.granted_at = at;
        if is_renewed {
            for (_, node) in self.nodes.iter_mut() {
                if matches!(node.lease, LeaseState::New(since) if since < at) {
                    node.lease = LeaseState::Counts;
                }
            }
            self.next_renewal = self.next_renewal.map(|_| self.after_renewal(cx));
        }
    }

    /// When the last request that a majority has granted was sent; `None` if too few nodes count.
    fn granted_by_majority(&self) -> Option<Instant> {
        let counts = self.nodes.iter().filter(|(_, at)| at.lease == LeaseState::Counts);
        let mut granted: Vec<Instant> = counts.filter_map(|(_, at)| at.granted_at).collect();
        granted.sort_unstable();
        granted.get(granted.len().checked_sub(self.settings.majority())?).copied()
    }

    /// The nodes with no recent EXTEND in flight. A second EXTEND would only lengthen the backlog, because a server that waits
    /// for replicas answers one request per replication round trip.
    fn not_renewing(&self, now: Instant) -> Vec<NodeId> {
        let recent = now.minus_us(self.settings.ttl_us() / RENEWAL_PART);
        let is_recent =
            |(_, question): &(SendId, Question)| matches!(question, Question::Extend(sent) if *sent > recent);
        self.nodes.iter().filter(|(_, at)| !at.open.iter().any(is_recent)).map(|(node, _)| node).collect()
    }

    /// EXTEND where the lease is, ACQUIRE where it is missing.
    fn renew(&mut self, nodes: Vec<NodeId>, cx: &mut Context<'_>) {
        let now = cx.mono();
        self.renewed_at = now;
        for node in nodes {
            let at = &mut self.nodes[node];
            at.open.retain(|(_, question)| matches!(question, Question::Extend(_)));
            let is_missing = at.lease == LeaseState::Missing;
            self.ask(node, if is_missing { Question::Acquire } else { Question::Extend(now) }, now);
        }
        // If this renewal fails, the next one is soon, and ever sooner as the lease runs out.
        let pause_us =
            (self.settings.ttl_us() / URGENT_RENEWAL_PART).min(self.ends_at().since_us(now) / PART_OF_REST);
        let pause_us = pause_us.max(self.settings.node_timeout_us);
        self.next_renewal = self.next_renewal.map(|_| now.plus_us(cx.jittered(pause_us)));
        self.checked_at = now;
    }

    /// When to renew after a success. Sooner if a node does not count: until it does, the lock survives fewer failures.
    fn after_renewal(&self, cx: &mut Context<'_>) -> Instant {
        let could = |at: &&AtNode| at.lease != LeaseState::Counts && at.failure.is_none();
        let part = if self.nodes.count(could) > 0 { URGENT_RENEWAL_PART } else { RENEWAL_PART };
        self.granted_at.plus_us(cx.jittered(self.settings.ttl_us() / part))
    }

    /// When the next renewal is due. After a success it comes early if that can make another node count.
    fn renews_at(&self) -> Option<Instant> {
        let usual = self.next_renewal?;
        if self.granted_at < self.renewed_at {
            return Some(usual);
        }
        let early = self.nodes.iter().filter_map(|(_, at)| match at.lease {
            LeaseState::New(since) => Some(since.plus_us(1)),
            // Waiting as long as the node has refused so far doubles each pause. Failed or silent nodes get no early retry.
            LeaseState::Missing if at.open.is_empty() => {
                let refused_for_us = self.renewed_at.since_us(at.refuses_since?);
                Some(self.renewed_at.plus_us(refused_for_us.max(FIRST_RETAKE_US)))
            }
            LeaseState::Missing | LeaseState::Counts => None,
        });
        sooner(Some(usual), early.min())
    }

    const fn next_check(&self) -> Instant {
        self.checked_at.plus_us(self.check_every_us)
    }

    fn check(&mut self, now: Instant) {
        self.checked_at = now;
        for node in self.all_nodes() {
            let at = &self.nodes[node];
            // Allow one check in flight per node, or checks would pile up in a busy process and delay renewals.
            let is_asked = at.open.iter().any(|(_, question)| *question == Question::Check);
            if at.lease != LeaseState::Missing && !is_asked {
                self.ask(node, Question::Check, now);
            }
        }
    }

    fn ask(&mut self, node: NodeId, question: Question, now: Instant) {
        let (owner, at) = (self.owner, &mut self.nodes[node]);
        let command = match (question, at.token) {
            (Question::Extend(_), _) => Command::Extend { owner, min_token: None },
            (Question::Acquire, _) => {
                let is_too_far =
                    at.failure.as_ref().is_some_and(|failure| failure.kind == FailureKind::TooFarAhead);
                Command::Acquire {
                    owner,
                    min_token: (!is_too_far).then_some(self.token),
                    wait_ms: None,
                    waited_ms: None,
                }
            }
            (Question::Check, Some(token)) => Command::Check { token },
            (Question::Check, None) | (Question::Won, _) => return,
        };
        let id = self.out.send(node, command, Some(self.settings.node_deadline(now)));
        at.open.push((id, question));
    }

    fn all_nodes(&self) -> Vec<NodeId> {
        self.nodes.iter().map(|(node, _)| node).collect()
    }

    /// When a majority may no longer have the lease.
    const fn ends_at(&self) -> Instant {
        self.settings.lease_end(self.granted_at)
    }

    /// The loss if the lease expires before anything else happens.
    fn expiry(&self, now: Instant) -> Loss {
        // If this program has stalled since its last deadline, the nodes are not to blame for that time.
        let mut reasons = self.reasons(self.deadline().unwrap_or(now));
        for (node, reason) in reasons.iter_mut().filter(|(_, reason)| reason.is_none()) {
            *reason = match self.nodes[node].lease {
                LeaseState::Counts => None,
                LeaseState::New(_) => Some(Failure::no_lease("it granted the lease too late to count")),
                LeaseState::Missing => Some(Failure::no_lease("it has not granted the lease")),
            };
        }
        let could_renew = reasons.count(|reason| reason.is_none()) >= self.settings.majority();
        if could_renew || self.next_renewal.is_none() { Loss::Expired } else { Loss::NoQuorum(reasons) }
    }

    /// Why each node does not have the lease, as far as it is known.
    fn reasons(&self, now: Instant) -> PerNode<Option<Failure>> {
        // A node counts as silent after one request interval plus its timeout.
        let silent_from = CHECK_EVERY_US
            .min(self.settings.ttl_us() / RENEWAL_PART)
            .saturating_add(self.settings.node_timeout_us);
        PerNode::new(self.settings.nodes, |node| {
            let at = &self.nodes[node];
            let silent_us = now.since_us(at.answered_at);
            let silence = format!("no answer for {} s", silent_us.div_ceil(1_000_000));
            let silent = Failure::new(FailureKind::Unknown, silence);
            match &at.failure {
                Some(failure) => Some(match failure.kind {
                    FailureKind::Unknown if !failure.is(CauseKind::Unconfirmed) => silent,
                    FailureKind::NotSent => failure.clone().prefixed(silent.text),
                    _ => failure.clone(),
                }),
                None if at.lease == LeaseState::Missing && at.granted_at.is_some() => {
                    Some(Failure::no_lease("the lease is gone"))
                }
                None => (silent_us > silent_from && !at.open.is_empty()).then_some(silent),
            }
        })
    }

    fn lose(&mut self, loss: Loss) {
        self.phase = Phase::Lost(Some(loss));
    }
}

impl Machine for Hold {
    fn effect(&mut self) -> Option<Effect> {
        self.out.pop()
    }

    fn deadline(&self) -> Option<Instant> {
        match self.phase {
            Phase::Held => sooner(self.renews_at(), Some(self.ends_at().min(self.next_check()))),
            Phase::Lost(_) | Phase::Released => None,
        }
    }

    fn on_reply(&mut self, cx: &mut Context<'_>, id: SendId, reply: Reply) {
        // The clock comes first: a reply that arrives after the lease expired proves nothing.
        self.on_time(cx);
        let asked = self.nodes.iter_mut().find_map(|(node, at)| {
            let place = at.open.iter().position(|(open, _)| *open == id)?;
            Some((node, at.open.swap_remove(place).1))
        });
        if let Some((node, question)) = asked
            && self.phase == Phase::Held
        {
            self.take(node, question, reply, cx.mono());
            self.proceed(cx);
        }
    }

    fn on_time(&mut self, cx: &mut Context<'_>) {
        let now = cx.mono();
        match self.phase {
            Phase::Held if now >= self.ends_at() => self.lose(self.expiry(now)),
            Phase::Held if self.renews_at().is_some_and(|at| at <= now) => {
                self.renew(self.not_renewing(now), cx)
            }
            Phase::Held if self.next_check() <= now => self.check(now),
            Phase::Held | Phase::Lost(_) | Phase::Released => {}
        }
    }
}
