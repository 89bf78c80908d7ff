//! Gives events to the program's subscriber on a thread of their own.
//!
//! A subscriber blocks while its output is full. On a thread of the runtime, that would stop renewals and hide a loss.
//! Only the warnings of `build` are logged directly: that call is the program's own, and is not async.

use std::collections::VecDeque;
use std::panic::{self, AssertUnwindSafe};
use std::sync::Condvar;
use std::time::{Duration, Instant};
use std::{mem, thread};

use tokio::runtime::Handle;
use tokio::sync::oneshot;
use tracing::subscriber::NoSubscriber;
use tracing::{Dispatch, Span, dispatcher};

use crate::mutex::Mutex;

/// Further events are counted and dropped.
const QUEUED_MAX: usize = 16_384;
/// Nobody waits for a log that is further behind than this.
const PATIENCE: Duration = Duration::from_millis(250);

static QUEUE: Mutex<Queue> =
    Mutex::new(Queue { events: VecDeque::new(), dropped: 0, busy_since: None, waiters: Vec::new() });
static EMPTIED: Condvar = Condvar::new();

/// As `tracing::event!`, but never blocks. The values in brackets are computed only if the event may be logged.
macro_rules! event {
    (target: $target:expr, $level:ident, [$($name:ident = $value:expr),*], $($fields:tt)+) => {{
        use tracing_core::callsite::DefaultCallsite;
        // `tracing::enabled!` would run the filters of a subscriber's layers, which then expect the event on this thread.
        static SITE: DefaultCallsite = DefaultCallsite::new(&ABOUT);
        static ABOUT: tracing::Metadata<'static> = tracing_core::metadata! {
            name: "event",
            target: $target,
            level: tracing::Level::$level,
            fields: &[],
            callsite: &SITE,
            kind: tracing_core::Kind::EVENT,
        };
        let is_traced = tracing::Level::$level <= tracing_core::LevelFilter::current() && !SITE.interest().is_never();
        if is_traced || $crate::logging::is_for_log(&ABOUT) {
            $(let $name = $value;)*
            $crate::logging::queue(move || tracing::event!(target: $target, tracing::Level::$level, $($fields)+));
        }
    }};
    ($level:ident, $($rest:tt)+) => {
        $crate::logging::event!(target: module_path!(), $level, $($rest)+)
    };
}
pub(crate) use event;

struct Queue {
    events: VecDeque<Event>,
    dropped: u64,
    /// When the oldest event that is not yet logged happened. A thread runs for as long as this is set.
    busy_since: Option<Instant>,
    /// The calls of [`written`]. Dropping a sender ends its wait.
    waiters: Vec<oneshot::Sender<()>>,
}

impl Queue {
    /// How long to wait for the queued events; `None` if there are none, or the log has stalled.
    fn patience(&self) -> Option<Duration> {
        PATIENCE.checked_sub(self.busy_since?.elapsed())
    }
}

/// An event, and all that a subscriber would have seen of the thread on which it happened.
struct Event {
    emit: Box<dyn FnOnce() + Send>,
    at: Instant,
    subscriber: Dispatch,
    span: Span,
    runtime: Option<Handle>,
}

impl Event {
    fn new(emit: impl FnOnce() + Send + 'static) -> Self {
        Self {
            emit: Box::new(emit),
            at: Instant::now(),
            subscriber: dispatcher::get_default(Dispatch::clone),
            span: Span::current(),
            runtime: Handle::try_current().ok(),
        }
    }

    fn log(self) {
        let Self { emit, subscriber, span, runtime, .. } = self;
        let _runtime = runtime.as_ref().map(Handle::enter);
        let emit = move || span.in_scope(emit);
        // Once any subscriber was set, even an empty one, `tracing` stops passing events on to the crate `log`.
        if subscriber.is::<NoSubscriber>() && dispatcher::get_default(Dispatch::is::<NoSubscriber>) {
            emit();
        } else {
            dispatcher::with_default(&subscriber, emit);
        }
    }
}

/// Whether the program's logger for the crate `log` wants the event. With its feature `log`, `tracing` passes events on.
pub(crate) fn is_for_log(event: &tracing::Metadata<'_>) -> bool {
    let level = match *event.level() {
        tracing::Level::ERROR => log::Level::Error,
        tracing::Level::WARN => log::Level::Warn,
        tracing::Level::INFO => log::Level::Info,
        _ => log::Level::Debug,
    };
    log::log_enabled!(target: event.target(), level)
}

pub(crate) fn queue(emit: impl FnOnce() + Send + 'static) {
    let event = Event::new(emit);
    let mut queue = QUEUE.lock();
    if queue.events.len() >= QUEUED_MAX {
        queue.dropped += 1;
        return;
    }
    // If no thread can be started, the next event tries again.
    if queue.busy_since.is_none() && spawn(log_all) {
        queue.busy_since = Some(event.at);
    }
    queue.events.push_back(event);
}

fn spawn(work: fn()) -> bool {
    thread::Builder::new().name("lockfence-log".to_owned()).spawn(work).is_ok()
}

fn log_all() {
    while let Some(event) = next() {
        // A subscriber may panic, as `println!` does on a closed pipe.
        let _ = panic::catch_unwind(AssertUnwindSafe(|| event.log()));
    }
    EMPTIED.notify_all();
}

fn next() -> Option<Event> {
    let mut queue = QUEUE.lock();
    let mut event = queue.events.pop_front();
    queue.busy_since = event.as_ref().map(|event| event.at);
    if queue.events.is_empty() && queue.dropped > 0 {
        let dropped = mem::take(&mut queue.dropped);
        event = event.map(|last| {
            let emit = Box::new(move || {
                (last.emit)();
                tracing::warn!(parent: None, dropped, "the log was too slow, and events were dropped");
            });
            Event { emit, ..last }
        });
    }
    event
}

/// Waits until the queued events are logged, unless the log has stalled. No lease may depend on the caller meanwhile.
pub(crate) async fn written() {
    if let Some(told) = join_waiters() {
        let _ = told.await;
    }
}

/// A thread keeps the time for all waiters: a lock can be released where no timer of tokio runs.
fn join_waiters() -> Option<oneshot::Receiver<()>> {
    fn wake_waiters() {
        block_until_written();
        let waiters = mem::take(&mut QUEUE.lock().waiters);
        drop(waiters);
    }
    let mut queue = QUEUE.lock();
    queue.patience()?;
    if queue.waiters.is_empty() && !spawn(wake_waiters) {
        return None;
    }
    let (tell, told) = oneshot::channel();
    queue.waiters.push(tell);
    Some(told)
}

fn block_until_written() {
    let queue = QUEUE.lock();
    if let Some(patience) = queue.patience() {
        drop(EMPTIED.wait_timeout_while(queue, patience, |queue| queue.busy_since.is_some()));
    }
}

/// Lets this thread wait as in [`written`] when it ends. With glibc, that includes the end of `main` and `process::exit`.
pub(crate) fn write_before_exit() {
    struct AtExit;
    impl Drop for AtExit {
        fn drop(&mut self) {
            block_until_written();
        }
    }
    thread_local!(static AT_EXIT: AtExit = const { AtExit });
    let _ = AT_EXIT.try_with(|_| ());
}

#[cfg(test)]
mod tests {
    use std::sync::mpsc;

    use super::*;

    #[test]
    fn a_stalled_log_keeps_its_first_events_in_order_and_outlives_a_panic() {
        let ((tell, logged), (resume, resumed)) = (mpsc::channel(), mpsc::channel::<()>());
        let tell_stalled = tell.clone();
        queue(move || {
            tell_stalled.send(0).unwrap();
            resumed.recv().unwrap();
        });
        assert_eq!(logged.recv(), Ok(0));
        for (number, tell) in (1..2 * QUEUED_MAX).zip(std::iter::repeat(tell)) {
            queue(move || tell.send(number).unwrap());
        }
        drop(resume);
        assert!(logged.iter().eq(1..=QUEUED_MAX));
    }
}
