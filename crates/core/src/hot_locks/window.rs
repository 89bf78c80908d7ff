//! Counters that cover about the last minute.

use crate::clock::Instant;

/// The window consists of this many periods, of which the latest is still running.
const PERIODS: usize = 6;
const PERIOD_US: i64 = 10_000_000;

/// What contention for one lock has cost.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Counts {
    /// The number of waits.
    pub waits: u64,
    /// Their total length.
    pub waited_us: u64,
    /// The length of the longest.
    pub longest_us: u64,
    /// Requests that were turned away without a wait in the queue.
    pub refusals: u64,
    /// Waits in the queue that timed out.
    pub timeouts: u64,
}

impl Counts {
    /// One wait of this length.
    pub(super) fn wait(us: u64) -> Self {
        Self { waits: 1, waited_us: us, longest_us: us, ..Self::default() }
    }

    /// Clients choose their `WAITED`, so the total length saturates.
    pub(super) fn plus(self, other: Self) -> Self {
        Self {
            waits: self.waits + other.waits,
            waited_us: self.waited_us.saturating_add(other.waited_us),
            longest_us: self.longest_us.max(other.longest_us),
            refusals: self.refusals + other.refusals,
            timeouts: self.timeouts + other.timeouts,
        }
    }
}

#[derive(Debug, Default)]
pub(super) struct Window {
    /// The number of the period that the first counts are for.
    latest: i64,
    /// Newest first.
    periods: [Counts; PERIODS],
}

impl Window {
    /// When the oldest period that still counts at `now` began.
    pub(super) const fn begins(now: Instant) -> Instant {
        Instant::from_micros((period_of(now) + 1 - PERIODS as i64) * PERIOD_US)
    }

    pub(super) fn add(&mut self, counts: Counts, now: Instant) {
        let outdated = self.outdated(now);
        self.periods.rotate_right(outdated);
        self.periods.iter_mut().take(outdated).for_each(|period| *period = Counts::default());
        self.latest = self.latest.max(period_of(now));
        let [current, ..] = &mut self.periods;
        *current = current.plus(counts);
    }

    pub(super) fn total(&self, now: Instant) -> Counts {
        self.periods.iter().take(PERIODS - self.outdated(now)).copied().fold(Counts::default(), Counts::plus)
    }

    /// How many periods have left the window since the last addition.
    fn outdated(&self, now: Instant) -> usize {
        (period_of(now) - self.latest).clamp(0, PERIODS as i64) as usize
    }
}

const fn period_of(at: Instant) -> i64 {
    at.micros().div_euclid(PERIOD_US)
}
