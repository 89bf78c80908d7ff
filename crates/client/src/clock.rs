//! This machine's clocks and random bits: the only place that reads them.

use std::future::pending;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use futures_util::future::Either;
use lockfence_core::clock::{Instant, Now, Wall};

use crate::driver;

/// Both clocks. The monotonic one counts suspended time: leases run on while the machine is suspended.
pub(crate) fn now() -> Now {
    let wall = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    Now { mono: mono(), wall: Wall::from_micros(micros(wall)) }
}

#[cfg(any(target_os = "linux", target_os = "macos"))]
pub(crate) fn mono() -> Instant {
    #[cfg(target_os = "linux")]
    let clock = rustix::time::ClockId::Boottime;
    // On macOS this clock counts sleep, and the standard library's does not.
    #[cfg(target_os = "macos")]
    let clock = rustix::time::ClockId::Monotonic;
    let time = rustix::time::clock_gettime(clock);
    Instant::from_micros(time.tv_sec.saturating_mul(1_000_000).saturating_add(time.tv_nsec / 1000))
}

#[cfg(not(any(target_os = "linux", target_os = "macos")))]
pub(crate) fn mono() -> Instant {
    static BEGAN: std::sync::LazyLock<std::time::Instant> = std::sync::LazyLock::new(std::time::Instant::now);
    Instant::from_micros(i64::try_from(BEGAN.elapsed().as_micros()).unwrap_or(i64::MAX))
}

/// How long until `at`; zero if it has passed.
pub(crate) fn until(at: Instant) -> Duration {
    Duration::from_micros(at.since_us(mono()))
}

/// The instant that is `time` from now.
pub(crate) fn after(time: Duration) -> Instant {
    mono().plus_us(micros(time))
}

/// Sleeps until `at`; forever without it. Timers stop while the machine is suspended, but leases do not: a holder's task
/// notices that at its next check.
pub(crate) fn sleep_until(at: Option<Instant>) -> impl Future<Output = ()> {
    at.map_or_else(|| Either::Left(pending()), |at| Either::Right(driver::sleep(until(at))))
}

pub(crate) fn micros(time: Duration) -> u64 {
    u64::try_from(time.as_micros()).unwrap_or(u64::MAX)
}

/// In whole ms, for messages.
pub(crate) fn in_ms(time: Duration) -> String {
    format!("{} ms", time.saturating_add(Duration::from_micros(500)).as_millis())
}

/// 128 random bits from the system.
///
/// # Panics
/// If the system has none: two owners could be the same.
#[expect(clippy::expect_used, reason = "a lock without unique owners is no lock")]
pub(crate) fn bits() -> u128 {
    let mut bytes = [0; 16];
    getrandom::fill(&mut bytes).expect("the system gives random bits");
    u128::from_ne_bytes(bytes)
}
