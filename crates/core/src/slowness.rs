//! Distinguishes a persistently slow server from one that had a single fault.
//! This is for monitoring only, and never affects which replicas must acknowledge.

use crate::clock::Instant;

/// A streak ends after this long without a delay. That is longer than the time between two renewals of a 60 s lease.
const QUIET_MS: u64 = 30_000;
/// A restart, a failover or a full sync causes fewer delays than this.
const SLOW_DELAYS: u64 = 4;
/// A shorter streak is over before an operator could act.
const SLOW_SPAN_MS: u64 = 15_000;
/// A server that is unresponsive for this long makes requests time out.
const STALL_MS: u64 = 1000;

/// Delays that one server has caused in quick succession.
#[derive(Clone, Copy, Debug, Default)]
pub struct Streak {
    delays: u64,
    /// How many of the delays began with a closed connection.
    disconnects: u64,
    first_began: Instant,
    last_began: Instant,
    last_seen: Instant,
}

impl Streak {
    pub(crate) fn begin_delay(&mut self, now: Instant) {
        if self.delays(now) == 0 {
            *self = Self { first_began: now, ..Self::default() };
        }
        self.delays += 1;
        (self.last_began, self.last_seen) = (now, now);
    }

    pub(crate) fn begin_disconnect(&mut self, now: Instant) {
        self.begin_delay(now);
        self.disconnects += 1;
    }

    pub(crate) const fn continue_delay(&mut self, now: Instant) {
        self.last_seen = now;
    }

    /// When the latest delay was last seen, unless the streak has ended.
    pub(crate) fn latest(&self, now: Instant) -> Option<Instant> {
        (self.delays(now) > 0).then_some(self.last_seen)
    }

    /// The number of delays, or 0 if the streak has ended.
    #[must_use]
    pub fn delays(&self, now: Instant) -> u64 {
        if now.since_ms(self.last_seen) < QUIET_MS { self.delays } else { 0 }
    }

    /// Whether the streak is long enough to report the server as slow.
    #[must_use]
    pub fn is_slow(&self, now: Instant) -> bool {
        // Disconnects count half, because an operator may restart a server several times in a row.
        let weighted = self.delays(now).saturating_sub(self.disconnects.div_ceil(2));
        weighted >= SLOW_DELAYS && self.last_began.since_ms(self.first_began) >= SLOW_SPAN_MS
    }
}

/// Detects that this server was unresponsive, as in a slow fsync, from how late its cron runs.
#[derive(Debug, Default)]
pub struct Stalls {
    next_tick: Option<Instant>,
    total: u64,
    streak: Streak,
}

impl Stalls {
    /// Records a run of the cron, which is due again in `period_ms`.
    pub fn tick(&mut self, period_ms: u64, now: Instant) {
        if let Some(due) = self.next_tick.replace(now.plus_ms(period_ms))
            && now.since_ms(due) >= STALL_MS
        {
            self.total += 1;
            self.streak.begin_delay(due);
            self.streak.continue_delay(now);
        }
    }

    /// The number of stalls since the server started.
    #[must_use]
    pub const fn total(&self) -> u64 {
        self.total
    }

    /// The recent stalls.
    #[must_use]
    pub const fn streak(&self) -> Streak {
        self.streak
    }
}
