//! What the task that renews a lock shares with the application's handles.

use std::sync::OnceLock;
use std::sync::atomic::{AtomicBool, AtomicI64, Ordering};
use std::time::Duration;

use lockfence_core::clock::Instant;
use tokio::sync::Notify;

use crate::clock;
use crate::driver::Keeper;
use crate::error::{Error, Lost};
use crate::mutex::Mutex;

#[derive(Debug)]
pub(crate) struct Lease {
    /// The keeper of the process that asked for the lock.
    keeper: &'static Keeper,
    /// Until when the lock is held, on this machine's own clock; 0 while it is not held.
    valid_until_us: AtomicI64,
    reasons: Mutex<Reasons>,
    has_ended: Notify,
    /// The log's event count just after the loss event was queued. Set before the end, so that callers can wait for that event.
    pub(crate) logged_at: OnceLock<u64>,
    /// The end of `hold_at_least`. Unset until the application gets the lock, because no work can have started before then.
    stays_until: Mutex<Option<Instant>>,
    is_detached: AtomicBool,
}

#[derive(Debug, Default)]
struct Reasons {
    loss: Option<Lost>,
    /// The loss to report if the lease expires now. The application may notice the expiry before the task does.
    expiry: Option<Lost>,
}

impl Lease {
    pub(super) fn new() -> Self {
        let (valid_until_us, reasons, has_ended, logged_at, stays_until, is_detached) = Default::default();
        Self {
            keeper: Keeper::current(),
            valid_until_us,
            reasons,
            has_ended,
            logged_at,
            stays_until,
            is_detached,
        }
    }

    /// Whether this process is a forked child of the holder, which may release the lock at any time.
    pub(super) fn is_inherited(&self) -> bool {
        self.keeper.is_inherited()
    }

    /// Sets until when the lock is held, and why it would end then. A lease that has ended stays so.
    pub(super) fn set_validity(&self, until: Option<Instant>, expiry: Option<Lost>) {
        let mut reasons = self.reasons.lock();
        if reasons.loss.is_none() {
            reasons.expiry = expiry;
            self.valid_until_us.store(until.map_or(0, Instant::micros), Ordering::Release);
        }
    }

    /// Marks the lease as ended. Only the first call's reason is kept.
    pub(super) fn end(&self, why: Lost) {
        let mut reasons = self.reasons.lock();
        self.valid_until_us.store(0, Ordering::Release);
        reasons.loss.get_or_insert(why);
        drop(reasons);
        self.has_ended.notify_waiters();
    }

    /// Ends the lease in this process, unless it was lost.
    pub(super) fn detach(&self) -> Result<(), Error> {
        self.ensure_held()?;
        self.is_detached.store(true, Ordering::Release);
        self.end(Lost::Released);
        Ok(())
    }

    /// The reason that [`Self::end`] got.
    pub(crate) fn loss(&self) -> Option<Lost> {
        if self.is_inherited() { Some(Lost::Released) } else { self.reasons.lock().loss.clone() }
    }

    /// Waits for [`Self::end`], and returns the reason.
    pub(crate) async fn ended(&self) -> Lost {
        loop {
            let has_ended = self.has_ended.notified();
            match self.loss() {
                Some(loss) => return loss,
                None => has_ended.await,
            }
        }
    }

    pub(crate) fn stays_until(&self) -> Option<Instant> {
        *self.stays_until.lock()
    }

    pub(crate) fn set_stays_until(&self, until: Option<Instant>) {
        *self.stays_until.lock() = until;
    }

    /// How long the lock is held if no further renewal succeeds.
    pub(crate) fn remaining(&self) -> Duration {
        if self.is_inherited() {
            return Duration::ZERO;
        }
        clock::until(Instant::from_micros(self.valid_until_us.load(Ordering::Acquire)))
    }

    /// Why the lock is not held right now; `None` if it is.
    pub(crate) fn why_not_held(&self) -> Option<Lost> {
        let reason = || self.loss().or_else(|| self.reasons.lock().expiry.clone()).unwrap_or(Lost::Expired);
        self.remaining().is_zero().then(reason)
    }

    /// The server cannot refuse a detached lock's commands, because the resumed lock has the same token.
    pub(crate) fn ensure_not_detached(&self) -> Result<(), Error> {
        if self.is_detached.load(Ordering::Acquire) {
            return Err(Error::Fenced(
                "the lock was detached: use the guard that `resume` returns".to_owned(),
            ));
        }
        Ok(())
    }

    pub(crate) fn ensure_held(&self) -> Result<(), Error> {
        self.why_not_held().map_or(Ok(()), |lost| Err(Error::Lost(lost)))
    }
}
