//! Ending an owner's leases.
//!
//! A node that had no lease is asked once more: the RELEASE may have overtaken an ACQUIRE. A node that fails is asked again,
//! with growing pauses, for as long as the lease may be live.

use crate::machine::Machine;
use lockfence_core::clock::Instant;

use crate::message::{Command, Effect, Failure, Outbox, OwnerId, Reply, SendId};
use crate::nodes::{NodeId, PerNode};
use crate::settings::{Context, Settings};

/// How long an exiting application waits for the slowest nodes. By then, RELEASE has been sent or they are unresponsive.
const SENT_WITHIN_US: u64 = 30_000;

/// How many attempts per node an exiting application waits for.
const AWAITED_TRIES: u32 = 2;

/// The first pause is the node timeout divided by this.
const FIRST_PAUSE_PART: u64 = 16;

/// The outcome of releasing a lock.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Released {
    /// The lock was still held, and the release succeeded.
    Ended,
    /// The lock had already been lost.
    NotHeld,
    /// Too few nodes confirmed the release. The client retries in the background. If the retries fail, the lease expires by
    /// itself.
    Unconfirmed,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Step {
    Asked { id: SendId, by: Instant },
    Pausing { until: Instant },
    Done,
}

#[derive(Clone, Copy, Debug)]
struct AtNode {
    step: Step,
    /// How many requests were answered or have failed.
    tries: u32,
    /// The reply to the first request. A retry's "not held" proves nothing, because the first request may have ended the lease.
    was_held: Option<bool>,
}

/// The release of one owner's leases.
#[derive(Clone, Debug)]
pub struct Release {
    settings: Settings,
    owner: OwnerId,
    nodes: PerNode<AtNode>,
    gives_up_at: Instant,
    /// Set when a majority is free: slower nodes are waited for until then.
    settles_at: Option<Instant>,
    /// The time of the last call.
    now: Instant,
    out: Outbox,
}

impl Release {
    /// Begins what an [`Effect::Release`] asks for.
    #[must_use]
    pub fn start(settings: Settings, owner: OwnerId, nodes: &[NodeId], now: Instant) -> Self {
        let at_node = |node| {
            if nodes.contains(&node) {
                AtNode { step: Step::Pausing { until: now }, tries: 0, was_held: None }
            } else {
                AtNode { step: Step::Done, tries: 0, was_held: Some(false) }
            }
        };
        let mut release = Self {
            settings,
            owner,
            nodes: PerNode::new(settings.nodes, at_node),
            gives_up_at: now.plus_ms(settings.ttl_ms),
            settles_at: None,
            now,
            out: Outbox::default(),
        };
        release.do_due(now);
        release
    }

    /// What to tell the holder, as soon as the first answers decide it.
    #[must_use]
    pub fn outcome(&self) -> Option<Released> {
        let majority = self.settings.majority();
        if self.nodes.count(|at| at.was_held == Some(true)) >= majority {
            Some(Released::Ended)
        } else if self.nodes.count(|at| at.was_held != Some(false)) < majority {
            Some(Released::NotHeld)
        } else {
            (self.nodes.count(|at| at.tries == 0 && at.step != Step::Done) == 0)
                .then_some(Released::Unconfirmed)
        }
    }

    /// Whether a majority is known to be without the lease.
    #[must_use]
    pub fn is_majority_free(&self) -> bool {
        self.nodes.count(|at| at.was_held.is_some()) >= self.settings.majority()
    }

    /// Whether the owner may still have leases that keep others from a majority.
    #[must_use]
    pub fn may_block_others(&self) -> bool {
        self.nodes.count(|at| at.was_held.is_some() || at.step == Step::Done) < self.settings.majority()
    }

    /// Whether a program may end now: only nodes that fail or do not answer are left.
    #[must_use]
    pub fn is_settled(&self) -> bool {
        let is_late = self.settles_at.is_some_and(|at| at <= self.now);
        let is_awaited = |at: &&AtNode| {
            at.step != Step::Done && at.tries < AWAITED_TRIES && (at.was_held.is_some() || !is_late)
        };
        self.nodes.count(is_awaited) == 0
    }

    /// Whether only nodes that have failed are left.
    #[must_use]
    pub fn is_retrying(&self) -> bool {
        self.is_settled() && self.nodes.count(|at| at.tries == 0 && at.step != Step::Done) == 0
    }

    fn do_due(&mut self, now: Instant) {
        for node in (0..self.settings.nodes).map(NodeId) {
            match self.nodes[node].step {
                Step::Asked { by, .. } if by <= now => {
                    self.take(node, &Reply::Failed(Failure::timed_out()), now)
                }
                Step::Pausing { until } if until <= now => {
                    let by = self.settings.node_deadline(now);
                    let id = self.out.send(node, Command::Release { owner: self.owner }, Some(by));
                    self.nodes[node].step = Step::Asked { id, by: by.max(self.gives_up_at) };
                }
                _ => {}
            }
        }
        self.proceed(now);
    }

    fn proceed(&mut self, now: Instant) {
        self.now = now;
        if self.settles_at.is_none() && self.is_majority_free() {
            self.settles_at = Some(now.plus_us(SENT_WITHIN_US));
        }
    }

    fn take(&mut self, node: NodeId, reply: &Reply, now: Instant) {
        let at = &mut self.nodes[node];
        let asks_again = match reply {
            Reply::Done(was_held) if at.tries == 0 => {
                at.was_held = Some(*was_held);
                !was_held
            }
            Reply::Failed(failure) => !failure.kind.is_final() && now < self.gives_up_at,
            _ => false,
        };
        let timeout_us = self.settings.node_timeout_us;
        let pause_us = (timeout_us / FIRST_PAUSE_PART).saturating_mul(2_u64.saturating_pow(at.tries));
        at.step = if asks_again {
            Step::Pausing { until: now.plus_us(pause_us.min(timeout_us)) }
        } else {
            Step::Done
        };
        at.tries = at.tries.saturating_add(1);
    }
}

impl Machine for Release {
    fn effect(&mut self) -> Option<Effect> {
        self.out.pop()
    }

    fn deadline(&self) -> Option<Instant> {
        let due = self.nodes.iter().filter_map(|(_, at)| match at.step {
            Step::Asked { by: due, .. } | Step::Pausing { until: due } => Some(due),
            Step::Done => None,
        });
        let due = due.min()?;
        Some(self.settles_at.filter(|at| *at > self.now).map_or(due, |at| at.min(due)))
    }

    fn on_reply(&mut self, cx: &mut Context<'_>, id: SendId, reply: Reply) {
        let asked =
            self.nodes.iter().find(|(_, at)| matches!(at.step, Step::Asked { id: open, .. } if open == id));
        if let Some((node, _)) = asked {
            self.take(node, &reply, cx.mono());
        }
        self.proceed(cx.mono());
    }

    fn on_time(&mut self, cx: &mut Context<'_>) {
        self.do_due(cx.mono());
    }
}
