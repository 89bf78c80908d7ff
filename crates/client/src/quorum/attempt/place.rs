//! A place in the queue of one node: a request that waits, and about once a second a probe that does not.
//!
//! Both have `KEEP`, so the place ends soon after this client falls silent, and outlasts a `WAIT` that ends early. Either of
//! them can bring the grant.

use lockfence_core::clock::Instant;

use super::plan::{Backoff, Plan};
use super::stray::StrayWatch;
use crate::owner::Owner;
use crate::quorum::message::{Command, Contention, FailureKind, Outbox, OwnerId, Reply, SendId};
use crate::quorum::nodes::NodeId;
use crate::quorum::settings::Context;

/// What a reply or the time means for the attempt.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum News {
    None,
    /// The only node has granted this token so soon that the lease can count from [`Place::since`].
    Won(u64),
    Granted,
    /// The queue is blocked by a lease of this owner, who does not hold the lock.
    Stray(Owner),
    Failed,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
struct Request {
    id: SendId,
    sent: Instant,
    keeps: bool,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(super) struct Place {
    pub(super) node: NodeId,
    pub(super) owner: OwnerId,
    /// When the first request was sent.
    pub(super) since: Instant,
    /// Whether the attempt began here.
    is_without_round: bool,
    /// Whether the next probe goes without `KEEP`. Only such a request tells a held lock from a quarantine.
    asks_for_cause: bool,
    wait: Option<Request>,
    probe: Option<Request>,
    /// When to send the next probe, or to stop waiting for its answer.
    next_probe: Instant,
    /// The pauses between waits that end early.
    backoff: Backoff,
    /// Whether a request that has ended may have left a place or a lease.
    may_be_known: bool,
    stray: StrayWatch,
}

impl Place {
    /// Queues where a round has found the lock held.
    pub(super) fn after_round(plan: &Plan, node: NodeId, cx: &mut Context<'_>, out: &mut Outbox) -> Self {
        let mut place = Self::new(plan, node, cx);
        place.send_wait(plan, None, cx.mono(), out);
        place
    }

    /// Queues as the first step of an attempt.
    pub(super) fn without_round(plan: &Plan, node: NodeId, cx: &mut Context<'_>, out: &mut Outbox) -> Self {
        let (now, is_only_node) = (cx.mono(), plan.settings.nodes == 1);
        let mut place =
            Self { is_without_round: true, asks_for_cause: is_only_node, ..Self::new(plan, node, cx) };
        place.next_probe = place.next_probe.min(now.plus_us(plan.limit.left_us(now) / 2));
        place.send_wait(plan, is_only_node.then(|| plan.seen.saturating_add(1)), now, out);
        place
    }

    fn new(plan: &Plan, node: NodeId, cx: &mut Context<'_>) -> Self {
        Self {
            node,
            owner: cx.owner(),
            since: cx.mono(),
            is_without_round: false,
            asks_for_cause: false,
            wait: None,
            probe: None,
            next_probe: cx.mono().plus_us(plan.settings.probe_every_us()),
            backoff: Backoff::default(),
            may_be_known: false,
            stray: StrayWatch::new(plan.settings.nodes, node),
        }
    }

    pub(super) const fn deadline(&self) -> Instant {
        self.next_probe
    }

    /// Whether this reply is the best knowledge of why the lock is not granted.
    pub(super) fn tells_cause(&self, id: SendId, reply: &Reply) -> bool {
        let names_nobody = matches!(reply, Reply::Taken(Contention { owner: None, .. }));
        let request = self.wait.into_iter().chain(self.probe).find(|request| request.id == id);
        self.is_without_round && request.is_some_and(|request| !(request.keeps && names_nobody))
    }

    pub(super) fn on_time(&mut self, plan: &Plan, now: Instant, out: &mut Outbox) -> News {
        if now < self.next_probe {
            return News::None;
        }
        if self.probe.is_some() {
            return News::Failed;
        }
        let command = Command::Acquire { owner: self.owner, min_token: None, wait_ms: None };
        let (by, keeps) = (plan.settings.node_deadline(now), !core::mem::take(&mut self.asks_for_cause));
        let id = if keeps {
            out.keep(self.node, command, Some(by))
        } else {
            out.send(self.node, command, Some(by))
        };
        (self.probe, self.next_probe) = (Some(Request { id, sent: now, keeps }), by);
        self.stray.look(&plan.settings, by, out);
        News::None
    }

    pub(super) fn on_reply(
        &mut self,
        plan: &Plan,
        id: SendId,
        reply: &Reply,
        cx: &mut Context<'_>,
        out: &mut Outbox,
    ) -> News {
        let news = if let Some(wait) = self.wait.take_if(|wait| wait.id == id) {
            self.may_be_known |= may_have_happened(reply);
            self.after_wait(plan, wait, reply, cx)
        } else if self.probe.take_if(|probe| probe.id == id).is_some() {
            self.may_be_known |= may_have_happened(reply);
            self.after_probe(plan, reply, cx.mono(), out)
        } else {
            self.stray.on_look(id, reply);
            News::None
        };
        match news {
            News::None => self.stray.stray(&plan.settings).map_or(News::None, News::Stray),
            news => news,
        }
    }

    fn after_wait(&mut self, plan: &Plan, wait: Request, reply: &Reply, cx: &mut Context<'_>) -> News {
        let now = cx.mono();
        let needs_no_round = plan.settings.nodes == 1
            && self.is_without_round
            && wait.sent == self.since
            && now.since_us(self.since) <= plan.settings.ttl_us() / 3;
        match reply {
            Reply::Granted { token } if needs_no_round => News::Won(*token),
            Reply::Granted { .. } => News::Granted,
            // The next probe keeps the place, and is followed by a new wait.
            _ if matches!(reply, Reply::Taken(_)) || is_refused_for_now(reply) => {
                self.backoff.start_over_if_lasted(wait.sent, now);
                if self.probe.is_none() {
                    self.next_probe = self.backoff.pause(&plan.settings, cx);
                }
                News::None
            }
            _ => News::Failed,
        }
    }

    fn after_probe(&mut self, plan: &Plan, reply: &Reply, now: Instant, out: &mut Outbox) -> News {
        match (reply, self.wait) {
            (Reply::Granted { .. }, _) => return News::Granted,
            // A module without KEEP has lost this waiter: the connection was cut silently.
            (Reply::Taken(Contention { waiters: 0, .. }), Some(_)) => return News::Failed,
            (Reply::Taken(contention), wait) => {
                self.stray.on_probe(contention);
                if wait.is_none() {
                    self.send_wait(plan, None, now, out);
                }
            }
            // A node that lacks replicas or memory refuses for a while, but keeps its waiters.
            (_, Some(_)) if is_refused_for_now(reply) => {}
            _ => return News::Failed,
        }
        self.next_probe = now.plus_us(plan.settings.probe_every_us());
        News::None
    }

    fn send_wait(&mut self, plan: &Plan, min_token: Option<u64>, now: Instant, out: &mut Outbox) {
        let command = Command::Acquire { owner: self.owner, min_token, wait_ms: Some(plan.wait_ms(now)) };
        self.wait = Some(Request { id: out.keep(self.node, command, None), sent: now, keeps: true });
    }

    pub(super) fn stop_waiting(&self, out: &mut Outbox) {
        if let Some(wait) = self.wait {
            out.abandon(wait.id);
        }
    }

    /// Gives up the place, and the lease if it has just been granted.
    pub(super) fn leave(&self, out: &mut Outbox) {
        self.stop_waiting(out);
        if self.may_be_known || self.wait.is_some() || self.probe.is_some() {
            out.release(self.owner, vec![self.node]);
        }
    }
}

fn is_refused_for_now(reply: &Reply) -> bool {
    matches!(reply, Reply::Failed(failure) if failure.kind == FailureKind::Refused)
}

const fn may_have_happened(reply: &Reply) -> bool {
    match reply {
        Reply::Failed(failure) => failure.kind.may_have_happened(),
        _ => true,
    }
}
