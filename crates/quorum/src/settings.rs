//! The settings of the protocol, and what follows from them: times, the majority, `MINTOKEN`.

use core::fmt;

use lockfence_core::clock::{Instant, Now};
use lockfence_core::ids::Mode;
use lockfence_core::limits;

use crate::message::OwnerId;

/// The longest `WAIT` of a request with `KEEP`.
const LONGEST_WAIT_US: u64 = 1_000_000;

/// Passed to each call: the time, read just before, and a source of random bits.
pub struct Context<'a> {
    /// This client's own clocks. `mono` must count suspended time and never step.
    pub now: Now,
    /// Random bits of cryptographic quality: owners are made from them.
    pub bits: &'a mut dyn FnMut() -> u128,
}

impl Context<'_> {
    pub(crate) const fn mono(&self) -> Instant {
        self.now.mono
    }

    pub(crate) fn owner(&mut self) -> OwnerId {
        OwnerId((self.bits)())
    }

    /// A random time between half of `us` and `us`, so that clients that collided once do not collide again.
    pub(crate) fn jittered(&mut self, us: u64) -> u64 {
        let bits = u64::try_from((self.bits)() & 0xffff).unwrap_or(0);
        us.saturating_sub((us / 2).saturating_mul(bits) >> 16)
    }
}

impl fmt::Debug for Context<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Context").field("now", &self.now).finish_non_exhaustive()
    }
}

/// The settings of one lock.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct Settings {
    /// How many nodes there are.
    pub nodes: usize,
    /// The lease, in ms. The same for every request of one lock.
    pub ttl_ms: u64,
    /// How long a node may take to answer, in µs: a small part of the ttl.
    pub node_timeout_us: u64,
    /// The minimum grace period for slower nodes once a majority has replied, in µs. They get at least as long as the majority
    /// took.
    pub grace_us: u64,
    /// How far ahead of its own wall clock a client sets `MINTOKEN`, in µs. It should exceed the difference between the
    /// nodes' clocks, so that all nodes answer with that token.
    pub lead_us: u64,
    /// Exclusive or shared.
    pub mode: Mode,
}

impl Settings {
    /// The usual settings for `nodes` nodes and that lease.
    #[must_use]
    pub fn new(nodes: usize, ttl_ms: u64) -> Self {
        Self {
            nodes,
            ttl_ms,
            node_timeout_us: ttl_ms.saturating_mul(100).clamp(10_000, 1_000_000),
            grace_us: 1_000,
            lead_us: 200_000,
            mode: Mode::Exclusive,
        }
    }

    /// How many nodes are a majority.
    #[must_use]
    pub const fn majority(&self) -> usize {
        (self.nodes / 2).saturating_add(1)
    }

    /// When a lease that was asked for at `asked` may have expired: after the ttl, less 1 % and 2 ms, because clocks run at
    /// different rates.
    #[must_use]
    pub const fn lease_end(&self, asked: Instant) -> Instant {
        let ttl_us = self.ttl_us();
        asked.plus_us(ttl_us.saturating_sub(ttl_us / 100).saturating_sub(2_000))
    }

    /// The `MINTOKEN` to send: a little ahead of the wall clock, and above every token that this client has seen.
    pub(crate) fn min_token(&self, now: Now, seen: u64) -> u64 {
        let ahead = now.wall.micros().saturating_add(self.lead_us);
        ahead.max(seen.saturating_add(1)).min(limits::TOKEN_MAX)
    }

    pub(crate) const fn node_deadline(&self, now: Instant) -> Instant {
        now.plus_us(self.node_timeout_us)
    }

    /// How long each request of a waiter waits in the queue.
    pub(crate) fn wait_us(&self) -> u64 {
        (self.ttl_us() / 30).max(self.node_timeout_us).min(LONGEST_WAIT_US)
    }

    pub(crate) const fn ttl_us(&self) -> u64 {
        self.ttl_ms.saturating_mul(1000)
    }
}
