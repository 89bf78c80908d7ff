//! Points in time. The crate reads no clock: the caller says what time it is.
//!
//! [`Instant`] is on the process's monotonic clock (`CLOCK_BOOTTIME` in the module), which wall-clock adjustments do not move.
//! [`Wall`] is wall-clock time, used for tokens and for times that are stored or replicated. The two are never mixed.

use crate::limits;

/// A point on the clock of this process, in µs. Negative before the clock began (a lease that was granted before the machine
/// booted).
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Instant(i64);

impl Instant {
    /// The point `us` microseconds after the clock's origin.
    #[must_use]
    pub const fn from_micros(us: i64) -> Self {
        Self(us)
    }

    /// Microseconds since the clock's origin.
    #[must_use]
    pub const fn micros(self) -> i64 {
        self.0
    }

    /// This point, `ms` milliseconds later. All arithmetic saturates, because applications may ask for any duration.
    #[must_use]
    pub const fn plus_ms(self, ms: u64) -> Self {
        self.plus_us(ms.saturating_mul(1000))
    }

    /// This point, `us` microseconds later.
    #[must_use]
    pub const fn plus_us(self, us: u64) -> Self {
        Self(self.0.saturating_add_unsigned(us))
    }

    /// This point, `us` microseconds earlier.
    #[must_use]
    pub const fn minus_us(self, us: u64) -> Self {
        Self(self.0.saturating_sub_unsigned(us))
    }

    /// Microseconds from `earlier` to here; 0 if `earlier` is later.
    #[must_use]
    pub fn since_us(self, earlier: Self) -> u64 {
        self.0.saturating_sub(earlier.0).max(0).cast_unsigned()
    }

    /// Whole milliseconds from `earlier` to here, rounded down; 0 if `earlier` is later.
    #[must_use]
    pub fn since_ms(self, earlier: Self) -> u64 {
        self.since_us(earlier) / 1000
    }

    /// Milliseconds from `now` until here, rounded up: 0 only if this point has passed.
    #[must_use]
    pub fn left_ms(self, now: Self) -> u64 {
        self.since_us(now).div_ceil(1000)
    }
}

/// The sooner of two points, either of which may be missing.
#[must_use]
pub fn sooner(one: Option<Instant>, other: Option<Instant>) -> Option<Instant> {
    match (one, other) {
        (Some(one), Some(other)) => Some(one.min(other)),
        (one, other) => one.or(other),
    }
}

/// A point on the wall clock, in µs since 1970.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Wall(u64);

impl Wall {
    /// The point `us` microseconds after 1970 began.
    #[must_use]
    pub const fn from_micros(us: u64) -> Self {
        Self(us)
    }

    /// Microseconds since 1970.
    #[must_use]
    pub const fn micros(self) -> u64 {
        self.0
    }
}

/// One reading of both clocks. Each transaction uses only one.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Now {
    /// The process's clock: leases and waits are measured on it.
    pub mono: Instant,
    /// The wall clock: tokens are made from it, and what is stored or sent carries it.
    pub wall: Wall,
}

impl Now {
    /// The wall-clock time of a point on this process's clock; 1970 if it is earlier.
    #[must_use]
    pub fn wall_of(self, at: Instant) -> Wall {
        Wall(self.wall.0.saturating_add_signed(at.0.saturating_sub(self.mono.0)))
    }

    /// The point at which the wall clock showed `began`, but never later than now.
    #[must_use]
    pub fn past(self, began: Wall) -> Instant {
        self.mono.minus_us(self.wall.0.saturating_sub(began.0))
    }

    /// Converts the stored wall-clock end of a lease to this process's clock, clamped between now and `length_ms` from now.
    #[must_use]
    pub fn lease_end(self, ends: Wall, length_ms: u64) -> Instant {
        self.mono.plus_us(ends.0.saturating_sub(self.wall.0).min(length_ms * 1000))
    }
}

/// Milliseconds of a lease that a client asked for: 1 to [`limits::TTL_MS_MAX`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Ttl(u64);

impl Ttl {
    /// `ms` as the length of a lease; `None` unless it is between 1 ms and 365 days.
    #[must_use]
    pub const fn from_ms(ms: u64) -> Option<Self> {
        if ms == 0 || ms > limits::TTL_MS_MAX { None } else { Some(Self(ms)) }
    }

    /// The length in ms.
    #[must_use]
    pub const fn ms(self) -> u64 {
        self.0
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_has_passed_is_rounded_down_and_what_is_left_is_rounded_up() {
        let (start, end) = (Instant::from_micros(500), Instant::from_micros(3_499));
        assert_eq!((end.since_ms(start), end.left_ms(start)), (2, 3));
        assert_eq!((start.since_ms(end), start.left_ms(end)), (0, 0));
    }

    #[test]
    fn the_sooner_of_two_points_may_be_the_only_one() {
        let (one, other) = (Some(Instant::from_micros(1)), Some(Instant::from_micros(2)));
        assert_eq!([sooner(one, other), sooner(other, one), sooner(None, other)], [one, one, other]);
        assert_eq!(sooner(None, None), None);
    }

    #[test]
    fn a_lease_is_1_ms_to_365_days() {
        let is_valid = |ms| Ttl::from_ms(ms).is_some();
        assert!(
            !is_valid(0) && is_valid(1) && is_valid(limits::TTL_MS_MAX) && !is_valid(limits::TTL_MS_MAX + 1)
        );
    }
}
