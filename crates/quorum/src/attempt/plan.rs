//! The parameters and backoff that all phases of an attempt share.

use lockfence_core::clock::Instant;
use lockfence_core::limits;

use crate::nodes::NodeId;
use crate::outcome::WaitLimit;
use crate::settings::{Context, Settings};

/// The `WAIT` argument that means no timeout.
const WAIT_FOREVER_MS: u64 = 0;

/// The first pause after a failure.
const FIRST_PAUSE_US: u64 = 1_000;

/// The longest pause, unless the node timeout is shorter.
const LONGEST_PAUSE_US: u64 = 1_000_000;

/// Pauses start over after a wait that lasted this long.
const LASTING_US: u64 = 100_000;

/// The fixed parameters of an attempt.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Plan {
    /// The lock's settings.
    pub settings: Settings,
    /// All nodes, in the lock's [order](crate::order).
    pub order: Vec<NodeId>,
    /// How long to wait.
    pub limit: WaitLimit,
    /// The highest token of any grant that this client has had.
    pub seen: u64,
    /// Since when the caller has waited in its client. A non-blocking attempt says so, and a waiting one when it joins a queue.
    pub waiting_since: Option<Instant>,
    /// Whether a waiter on one node may get the lock from the queue alone. It then skips the first round if one was refused
    /// within the last second, and needs no round after a grant that comes within a third of the ttl.
    ///
    /// That lease counts from before the wait, so set this only if a renewal can follow promptly. A quorum ignores it.
    pub may_queue_at_once: bool,
}

impl Plan {
    /// Whether a prompt grant from the queue wins the lock.
    pub(super) const fn needs_no_round(&self) -> bool {
        self.may_queue_at_once && self.settings.nodes == 1
    }

    /// The argument of `WAIT`. A node refuses more than the longest ttl.
    pub(super) fn wait_ms(&self, now: Instant) -> u64 {
        self.limit.ends_at().map_or(WAIT_FOREVER_MS, |at| at.left_ms(now).clamp(1, limits::TTL_MS_MAX))
    }

    /// The argument of `WAITED`, which has the same limit.
    pub(super) fn waited_ms(&self, now: Instant) -> Option<u64> {
        self.waiting_since.map(|since| now.since_ms(since).min(limits::TTL_MS_MAX))
    }
}

/// Pauses that are each twice as long as the one before.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub(super) struct Backoff {
    pauses: u32,
}

impl Backoff {
    pub(super) const fn pauses(self) -> u32 {
        self.pauses
    }

    /// The end of the next pause after a failure.
    pub(super) fn pause(&mut self, settings: &Settings, cx: &mut Context<'_>) -> Instant {
        self.pause_from(FIRST_PAUSE_US, settings, cx)
    }

    /// The end of the next pause of a series that begins with `first_us`.
    pub(super) fn pause_from(&mut self, first_us: u64, settings: &Settings, cx: &mut Context<'_>) -> Instant {
        let doubled_us = first_us.saturating_mul(2_u64.saturating_pow(self.pauses));
        self.pauses = self.pauses.saturating_add(1);
        cx.mono().plus_us(cx.jittered(doubled_us.min(settings.node_timeout_us).min(LONGEST_PAUSE_US)))
    }

    /// Resets the backoff after a wait that lasted long enough to show that the node works.
    pub(super) fn start_over_if_lasted(&mut self, since: Instant, now: Instant) {
        if now.since_us(since) >= LASTING_US {
            self.pauses = 0;
        }
    }
}
