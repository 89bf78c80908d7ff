//! The options of one lock.

use std::time::Duration;

use lockfence_core::ids::Mode;
use lockfence_core::limits;
use lockfence_quorum::WaitLimit;

use crate::clock;
use crate::error::ConfigError;

/// Shortest lease: below it, no time is left for the network.
const MIN_TTL: Duration = Duration::from_millis(10);
/// Shortest time for all other settings.
pub(crate) const MIN_TIME: Duration = Duration::from_millis(1);
/// Longest time for all settings except waits.
pub(crate) const MAX_TIME: Duration = Duration::from_millis(limits::TTL_MS_MAX);

/// How long to wait for a lock.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Wait {
    /// Do not wait.
    No,
    /// Wait for at most the given duration.
    UpTo(Duration),
    /// Wait with no timeout.
    Forever,
}

impl Wait {
    /// The limit of a wait that begins now.
    pub(crate) fn limit(self) -> WaitLimit {
        match self {
            Self::No | Self::UpTo(Duration::ZERO) => WaitLimit::None,
            Self::UpTo(time) => WaitLimit::Until(clock::after(time)),
            Self::Forever => WaitLimit::Forever,
        }
    }
}

/// Options for acquiring and holding a lock.
///
/// Start with [`Self::try_once`], [`Self::wait_up_to`] or [`Self::wait_forever`]. By default, the lock is exclusive, uses the
/// client's TTL and is renewed until you release it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Options {
    pub(crate) wait: Wait,
    pub(crate) ttl: Option<Duration>,
    pub(crate) renew: bool,
    pub(crate) mode: Mode,
    pub(crate) hold_at_least: Duration,
    pub(crate) max_hold: Option<Duration>,
}

impl Options {
    /// Creates options that do not wait. If the lock is taken, `acquire` returns [`Error::Held`](crate::Error::Held).
    #[must_use]
    pub const fn try_once() -> Self {
        Self {
            wait: Wait::No,
            ttl: None,
            renew: true,
            mode: Mode::Exclusive,
            hold_at_least: Duration::ZERO,
            max_hold: None,
        }
    }

    /// Creates options that wait up to `time` for the lock. If it is still taken by then, `acquire` returns
    /// [`Error::TimedOut`](crate::Error::TimedOut).
    #[must_use]
    pub const fn wait_up_to(time: Duration) -> Self {
        Self { wait: Wait::UpTo(time), ..Self::try_once() }
    }

    /// Creates options that wait for the lock with no timeout, even through outages.
    #[must_use]
    pub const fn wait_forever() -> Self {
        Self { wait: Wait::Forever, ..Self::try_once() }
    }

    /// Sets the lock's TTL, which is how long the lock can stay taken after your process crashes.
    ///
    /// It must be between 10 ms and 365 days, and the server may have tighter limits. The default is [the client's
    /// TTL](crate::Builder::ttl), normally 30 s.
    #[must_use]
    pub const fn ttl(self, ttl: Duration) -> Self {
        Self { ttl: Some(ttl), ..self }
    }

    /// Turns off background renewal. The lock expires after its TTL unless you call [`extend`](crate::Held::extend).
    #[must_use]
    pub const fn without_renewal(self) -> Self {
        Self { renew: false, ..self }
    }

    /// Keeps the lock taken for at least `time` after it is acquired, so that a job started on several hosts runs only once.
    ///
    /// If you release the lock earlier, the call does not wait, but sets the lease to expire at the end of that time. Await
    /// [`release`](crate::Held::release) before you exit. This also applies to the leases that remain after the lock is lost.
    ///
    /// From the release on, the holder's name has the prefix `finished:`.
    ///
    /// The lock expires after its normal TTL instead if your process ends before the release is sent.
    ///
    /// If `time` exceeds the server's `lockfence.max-ttl-ms`, the acquire returns
    /// [`Error::RefusedByNodes`](crate::Error::RefusedByNodes). This check costs a round trip if `time` is longer than the TTL.
    /// If a server refuses only later, `with_lock` returns that error, and `release` logs a warning and returns
    /// [`Released::Unconfirmed`](crate::Released::Unconfirmed).
    #[must_use]
    pub const fn hold_at_least(self, time: Duration) -> Self {
        Self { hold_at_least: time, ..self }
    }

    /// Releases the lock after `time`, so that work that hangs cannot hold it forever. By default, there is no limit.
    ///
    /// The guard then reports [`Lost::HeldTooLong`](crate::Lost::HeldTooLong). `time` must be at least 1 ms.
    #[must_use]
    pub const fn max_hold(self, time: Duration) -> Self {
        Self { max_hold: Some(time), ..self }
    }

    /// Acquires the lock in shared mode, like the read side of a read-write lock. This also works on a quorum.
    ///
    /// Shared holders can hold the lock together, but not with an exclusive holder. Waiters are served in order, so neither
    /// readers nor writers starve.
    ///
    /// Each holder has its own token, and can make fenced writes only on the lock server, with
    /// [`Held::fence_here`](crate::Held::fence_here). A fence on another server would reject all holders but the newest.
    #[must_use]
    pub const fn shared(self) -> Self {
        Self { mode: Mode::Shared, ..self }
    }

    /// Makes the lock a semaphore that admits up to `holders` holders at once.
    ///
    /// Use the same limit in all clients, because the server applies whichever limit the acquiring client sends. Fenced writes
    /// work only on the lock server, as for [shared](Self::shared) locks.
    ///
    /// `acquire` returns [`ConfigError::LimitOnQuorum`] on a quorum, and [`ConfigError::BadLimit`] unless `holders` is between 1
    /// and 1,000,000.
    #[must_use]
    pub const fn limit(self, holders: u32) -> Self {
        Self { mode: Mode::Limit(holders), ..self }
    }

    /// An error if these options cannot work on that many nodes.
    pub(crate) fn check(&self, nodes: usize) -> Result<(), ConfigError> {
        self.ttl.map_or(Ok(()), check_ttl)?;
        in_range("hold_at_least", self.hold_at_least, Duration::ZERO, MAX_TIME)?;
        if let Some(time) = self.max_hold.filter(|time| *time < MIN_TIME) {
            return Err(ConfigError::BadMaxHold(time));
        }
        check_mode(self.mode, nodes)
    }
}

/// An error if that many nodes do not support the mode.
const fn check_mode(mode: Mode, nodes: usize) -> Result<(), ConfigError> {
    match mode {
        Mode::Limit(n) if n == 0 || n > limits::HOLDERS_MAX => Err(ConfigError::BadLimit(n)),
        Mode::Limit(_) if nodes > 1 => Err(ConfigError::LimitOnQuorum { nodes }),
        _ => Ok(()),
    }
}

pub(crate) fn check_ttl(ttl: Duration) -> Result<(), ConfigError> {
    in_range("the ttl", ttl, MIN_TTL, MAX_TIME)
}

/// An error if the time is shorter than 1 ms or longer than `most`.
pub(crate) fn check_time(
    what: &'static str,
    time: Option<Duration>,
    most: Duration,
) -> Result<(), ConfigError> {
    time.map_or(Ok(()), |time| in_range(what, time, MIN_TIME, most))
}

fn in_range(what: &'static str, time: Duration, least: Duration, most: Duration) -> Result<(), ConfigError> {
    if (least..=most).contains(&time) {
        Ok(())
    } else {
        Err(ConfigError::BadTime { what, time, least, most })
    }
}
