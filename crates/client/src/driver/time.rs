//! Timers that work on any thread, with or without a runtime.

use std::future::poll_fn;
use std::pin::pin;
use std::task::{Poll, Waker};
use std::time::{Duration, Instant};

use super::keeper::{Alarm, Keeper};

/// The instant `within` from now, capped at 100 years to avoid overflow.
pub(crate) fn deadline(within: Duration) -> Instant {
    const LONGEST: Duration = Duration::from_secs(100 * 365 * 24 * 3600);
    let now = Instant::now();
    now.checked_add(within.min(LONGEST)).unwrap_or(now)
}

pub(crate) fn left(until: Instant) -> Duration {
    until.saturating_duration_since(Instant::now())
}

pub(crate) fn sleep(time: Duration) -> impl Future<Output = ()> {
    sleep_until(deadline(time))
}

/// Also returns if the keeper's thread cannot be started, because no timer would ever fire.
pub(crate) fn sleep_until(at: Instant) -> impl Future<Output = ()> + Unpin {
    let mut set: Option<(Alarm, Waker)> = None;
    poll_fn(move |cx| {
        if at <= Instant::now() {
            return Poll::Ready(());
        }
        if set.as_ref().is_none_or(|(_, waker)| !waker.will_wake(cx.waker())) {
            let keeper = Keeper::current();
            if keeper.runtime().is_err() {
                return Poll::Ready(());
            }
            set = Some((keeper.alarm(at, cx.waker().clone()), cx.waker().clone()));
        }
        Poll::Pending
    })
}

pub(crate) fn timeout<T>(within: Duration, work: impl Future<Output = T>) -> impl Future<Output = Option<T>> {
    timeout_at(deadline(within), work)
}

/// The result of `work`, or `None` if it has none by then. Work that is ready at once sets no alarm.
pub(crate) async fn timeout_at<T>(at: Instant, work: impl Future<Output = T>) -> Option<T> {
    let (mut work, mut expiry) = (pin!(work), pin!(sleep_until(at)));
    poll_fn(|cx| match work.as_mut().poll(cx) {
        Poll::Ready(result) => Poll::Ready(Some(result)),
        Poll::Pending => expiry.as_mut().poll(cx).map(|()| None),
    })
    .await
}
