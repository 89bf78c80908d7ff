//! Reports each wait and each hold to the application's observer.
//!
//! An [`Observation`] belongs to the application's future or guard, never to the lock's task. It reports when it is dropped, so
//! the observer runs once, in the caller's context, even if the caller cancels.

use std::fmt;
use std::panic::{self, AssertUnwindSafe};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use lockfence_core::clock::Instant;
use lockfence_quorum::Released;

use crate::error::{ConfigError, Error, Lost};
use crate::{clock, logging};

/// A finished wait for a lock, or a finished hold. See [`Builder::observer`](crate::Builder::observer).
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct LockEvent {
    /// Whether a wait or a hold has ended.
    pub phase: LockPhase,
    /// The lock's name, or a group's names in sorted order. There is always at least one.
    pub names: Vec<Vec<u8>>,
    /// How long the phase lasted. A wait includes the time behind the client's other waiters. A hold ends when you ask to give
    /// the lock up, so it does not include the release.
    pub duration: Duration,
    /// How the phase ended.
    pub outcome: LockOutcome,
    /// The cause, if the outcome is [`LockOutcome::Failed`] or [`LockOutcome::Lost`].
    pub error: Option<Error>,
}

/// The part of a lock's life that a [`LockEvent`] describes.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
#[non_exhaustive]
pub enum LockPhase {
    /// From the start of an acquire or resume to its end.
    Wait,
    /// From the end of the acquire until you release, drop or detach the guard.
    Hold,
}

/// How a wait or a hold ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
#[non_exhaustive]
pub enum LockOutcome {
    /// The wait ended with the lock.
    Granted,
    /// The lock was taken, and the options allowed no wait or the wait timed out.
    Held,
    /// The wait ended with any other error, or the servers did not confirm the release or detach.
    Failed,
    /// The future was dropped during the wait.
    Cancelled,
    /// The lock was released, or its guard was dropped while it was still held.
    Released,
    /// The lock was lost before you gave it up.
    Lost,
    /// The lock was detached, so that another process can resume it.
    Detached,
}

impl LockPhase {
    /// Returns the name in lower case, for use as a metric label. `Display` prints the same text.
    #[must_use]
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Wait => "wait",
            Self::Hold => "hold",
        }
    }
}

impl LockOutcome {
    /// Returns the name in lower case, for use as a metric label. `Display` prints the same text.
    #[must_use]
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Granted => "granted",
            Self::Held => "held",
            Self::Failed => "failed",
            Self::Cancelled => "cancelled",
            Self::Released => "released",
            Self::Lost => "lost",
            Self::Detached => "detached",
        }
    }
}

impl fmt::Display for LockPhase {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(self.as_str())
    }
}

impl fmt::Display for LockOutcome {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(self.as_str())
    }
}

type Callback = dyn Fn(&LockEvent) + Send + Sync;

/// The application's callback. Its panics are caught, so it does not affect the unwind safety of the types that contain it.
pub(crate) struct Observer {
    callback: AssertUnwindSafe<Arc<Callback>>,
    has_panicked: AtomicBool,
}

impl Observer {
    pub(crate) fn new(callback: Arc<Callback>) -> Self {
        Self { callback: AssertUnwindSafe(callback), has_panicked: AtomicBool::new(false) }
    }
}

impl Clone for Observer {
    fn clone(&self) -> Self {
        Self::new(Arc::clone(&self.callback))
    }
}

impl fmt::Debug for Observer {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Observer").finish_non_exhaustive()
    }
}

/// A phase that is reported when this is dropped. It is empty if the client has no observer, and for the members of a group.
#[derive(Default)]
pub(crate) struct Observation(Option<Box<Report>>);

struct Report {
    observer: Arc<Observer>,
    /// What to report if the phase ends now.
    event: LockEvent,
    /// `None` once the event has its duration.
    running_since: Option<Instant>,
}

impl Observation {
    pub(crate) fn of_wait(
        observer: &Option<Arc<Observer>>,
        names: impl IntoIterator<Item: AsRef<[u8]>>,
    ) -> Self {
        let Some(observer) = observer else { return Self::default() };
        let names = names.into_iter().map(|name| name.as_ref().to_vec()).collect();
        Self::begin(observer, names, LockPhase::Wait, LockOutcome::Cancelled)
    }

    fn begin(
        observer: &Arc<Observer>,
        names: Vec<Vec<u8>>,
        phase: LockPhase,
        if_dropped: LockOutcome,
    ) -> Self {
        let event = LockEvent { phase, names, duration: Duration::ZERO, outcome: if_dropped, error: None };
        let (observer, running_since) = (observer.clone(), Some(clock::mono()));
        Self(Some(Box::new(Report { observer, event, running_since })))
    }

    /// Reports a wait. After a grant, it also begins the hold, which `hold_of` finds in the guard.
    pub(crate) fn end_wait<T>(
        mut self,
        mut result: Result<T, Error>,
        hold_of: fn(&mut T) -> &mut Self,
    ) -> Result<T, Error> {
        let Some(report) = &mut self.0 else { return result };
        match &mut result {
            Ok(guard) => {
                let names = report.event.names.clone();
                *hold_of(guard) =
                    Self::begin(&report.observer, names, LockPhase::Hold, LockOutcome::Released);
                report.conclude(LockOutcome::Granted, None);
            }
            Err(Error::Held { .. } | Error::TimedOut { .. }) => report.conclude(LockOutcome::Held, None),
            // An invalid argument starts no wait. A server with two addresses is found only by connecting.
            Err(Error::Config(error)) if !matches!(error, ConfigError::OneServerTwice { .. }) => {
                self.0 = None
            }
            Err(error) => report.conclude(LockOutcome::Failed, Some(error.clone())),
        }
        result
    }

    /// Notes that the application gives the lock up, and whether it is lost by now. Only the first call counts.
    pub(crate) fn end_hold(&mut self, loss: impl FnOnce() -> Option<Lost>) {
        if let Some(report) = &mut self.0
            && report.stop_clock()
            && let Some(loss) = loss()
        {
            (report.event.outcome, report.event.error) = (LockOutcome::Lost, Some(Error::Lost(loss)));
        }
    }

    /// Notes the result of the release that followed [`Self::end_hold`].
    pub(crate) fn note_release(&mut self, released: Released) {
        let Some(report) = &mut self.0 else { return };
        let (outcome, error) = match (report.event.error.take(), released) {
            (Some(loss), _) => (LockOutcome::Lost, Some(loss)),
            (None, Released::Ended) => (LockOutcome::Released, None),
            // It was broken since the last check.
            (None, Released::NotHeld) => (LockOutcome::Lost, Some(Error::Lost(Lost::Broken(Vec::new())))),
            (None, Released::Unconfirmed) => {
                let error = Error::Indeterminate("too few nodes confirmed the release".into());
                (LockOutcome::Failed, Some(error))
            }
        };
        report.conclude(outcome, error);
    }

    /// Notes the result of the detach that followed [`Self::end_hold`].
    pub(crate) fn note_detach(&mut self, error: Option<&Error>) {
        let Some(report) = &mut self.0 else { return };
        let outcome = match error {
            None => LockOutcome::Detached,
            Some(Error::Lost(_)) => LockOutcome::Lost,
            Some(_) => LockOutcome::Failed,
        };
        report.conclude(outcome, error.cloned());
    }
}

impl Drop for Observation {
    fn drop(&mut self) {
        let Some(mut report) = self.0.take() else { return };
        report.stop_clock();
        report.deliver();
    }
}

impl Report {
    /// Sets the duration, and returns `false` if it was already set.
    fn stop_clock(&mut self) -> bool {
        let Some(began) = self.running_since.take() else { return false };
        self.event.duration = Duration::from_micros(clock::mono().since_us(began));
        true
    }

    fn conclude(&mut self, outcome: LockOutcome, error: Option<Error>) {
        (self.event.outcome, self.event.error) = (outcome, error);
    }

    fn deliver(&self) {
        let Observer { callback, has_panicked } = &*self.observer;
        let result = panic::catch_unwind(AssertUnwindSafe(|| (callback.0)(&self.event)));
        if result.is_err() && !has_panicked.swap(true, Ordering::Relaxed) {
            logging::event!(WARN, [], "the observer panicked; this is logged only once, and affects no lock");
        }
    }
}
