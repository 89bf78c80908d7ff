//! The options of one lock.

use std::time::Duration;

use lockfence_core::ids::Mode;
use lockfence_core::limits;

use crate::clock;
use crate::error::ConfigError;
use crate::quorum::WaitLimit;

/// Shortest lease: below it, no time is left for the network.
const MIN_TTL: Duration = Duration::from_millis(10);
/// Shortest time for all other settings.
pub(crate) const MIN_TIME: Duration = Duration::from_millis(1);
/// Longest time for all settings except waits.
pub(crate) const MAX_TIME: Duration = Duration::from_millis(limits::TTL_MS_MAX);

/// How long to wait for a lock.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Wait {
    /// Not at all.
    No,
    /// At most this long.
    UpTo(Duration),
    /// Without limit.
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

/// How a lock is acquired and held.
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
    /// Does not wait.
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

    /// Waits at most this long. After 365 days in a server's queue it queues again.
    #[must_use]
    pub const fn wait_up_to(time: Duration) -> Self {
        Self { wait: Wait::UpTo(time), ..Self::try_once() }
    }

    /// Waits without limit.
    #[must_use]
    pub const fn wait_forever() -> Self {
        Self { wait: Wait::Forever, ..Self::try_once() }
    }

    /// The lease: how long the lock stays taken if this program crashes.
    #[must_use]
    pub const fn ttl(self, ttl: Duration) -> Self {
        Self { ttl: Some(ttl), ..self }
    }

    /// Does not renew the lease: the lock expires after the ttl, unless you [`extend`](crate::Held::extend) it.
    #[must_use]
    pub const fn without_renewal(self) -> Self {
        Self { renew: false, ..self }
    }

    /// Keeps the lock taken for this long after the grant, so that a job that starts on several hosts runs once. An earlier
    /// release returns at once, and leaves the lease for the rest of the time. After a crash the lock is free after its ttl.
    ///
    /// The same holds if the program ends before the release is sent, so await [`release`](crate::Held::release), and if the
    /// rest is above the server's `lockfence.max-ttl-ms`.
    #[must_use]
    pub const fn hold_at_least(self, time: Duration) -> Self {
        Self { hold_at_least: time, ..self }
    }

    /// Gives the lock up after this long, with [`Lost::HeldTooLong`](crate::Lost::HeldTooLong): for work that may hang.
    #[must_use]
    pub const fn max_hold(self, time: Duration) -> Self {
        Self { max_hold: Some(time), ..self }
    }

    /// Shares the lock with other shared holders, but not with an exclusive one: for readers, while a writer takes the same
    /// lock without this. The queue stays first come, first served, so neither side starves. Works on one server and on a
    /// quorum.
    ///
    /// Every holder has its own token, but only [`Held::fence_here`](crate::Held::fence_here) can use it: a fence elsewhere
    /// knows only the highest token, and would shut out the other holders.
    #[must_use]
    pub const fn shared(self) -> Self {
        Self { mode: Mode::Shared, ..self }
    }

    /// A semaphore: up to `holders` clients hold the lock at once. All clients of one lock should name the same number: a
    /// server compares each request's own number with the holders present. Works on one server only: `acquire` refuses it on
    /// a quorum with [`ConfigError::LimitOnQuorum`], and a number out of range with [`ConfigError::BadLimit`].
    ///
    /// For tokens and fences see [`Self::shared`].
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
