//! Delivers log events to the application's `tracing` subscriber on a dedicated thread.
//!
//! A subscriber blocks while its output is full. In a lock's task, that would stop renewals and hide a loss.
//! Only the warnings of `build` are logged directly: that call is the program's own, and is not async.

use std::cell::Cell;
use std::collections::{BTreeMap, VecDeque};
use std::panic::{self, AssertUnwindSafe};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Condvar, PoisonError};
use std::time::{Duration, Instant};
use std::{mem, process, thread};

use tokio::runtime::Handle;
use tokio::sync::oneshot;
use tracing::subscriber::NoSubscriber;
use tracing::{Dispatch, Level, Span, dispatcher};
use tracing_core::callsite::DefaultCallsite;

use crate::driver::timeout;
use crate::mutex::Mutex;

/// Further events are counted and dropped.
const QUEUED_MAX: usize = 16_384;
/// Nobody waits for a log that is further behind than this.
const PATIENCE: Duration = Duration::from_millis(250);
/// No thread of a runtime is blocked for a log that is further behind than this. A lock with a short TTL lowers it.
static BLOCKING_PATIENCE_US: AtomicU64 = AtomicU64::new(50_000);
/// A thread regains 1 ms of its blocking budget in this many ms, so that many short waits cannot add up to a stall.
const RECOVERY_FACTOR: u32 = 4;
/// How long the logging thread stays alive after a DEBUG event, since those are frequent. After other events it exits at once,
/// because a thread keeps writing to the captured output of the test that started it.
const LINGER: Duration = Duration::from_secs(5);

static QUEUE: Mutex<Queue> = Mutex::new(Queue {
    events: VecDeque::new(),
    queued: 0,
    logged: 0,
    dropped: 0,
    busy_since: None,
    waiters: BTreeMap::new(),
    writer: Thread::ENDED,
});
static WAKE_WRITER: Condvar = Condvar::new();
static LOGGED: Condvar = Condvar::new();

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
        let is_traced = tracing::Level::$level <= tracing_core::LevelFilter::current() && $crate::logging::is_of_interest(&SITE);
        if is_traced || $crate::logging::is_for_log(&ABOUT) {
            $(let $name = $value;)*
            let emit = move || tracing::event!(target: $target, tracing::Level::$level, $($fields)+);
            $crate::logging::queue(tracing::Level::$level, emit);
        }
    }};
    ($level:ident, $($rest:tt)+) => {
        $crate::logging::event!(target: module_path!(), $level, $($rest)+)
    };
}
pub(crate) use event;

struct Queue {
    events: VecDeque<Event>,
    /// How many events were queued and logged since the program's start.
    queued: u64,
    logged: u64,
    dropped: u64,
    /// When the oldest event that is not yet logged happened.
    busy_since: Option<Instant>,
    /// The callers of [`written`], keyed by the event count that they wait for. Dropping a sender wakes its caller.
    waiters: BTreeMap<u64, Vec<oneshot::Sender<()>>>,
    writer: Thread,
}

impl Queue {
    /// How long to wait for the queued events; `None` if there are none, or the log has stalled.
    fn patience(&self) -> Option<Duration> {
        PATIENCE.checked_sub(self.busy_since?.elapsed())
    }
}

struct Thread {
    /// The PID of the process in which the thread runs. A forked child must start its own thread.
    runs_in: Option<u32>,
}

impl Thread {
    const ENDED: Self = Self { runs_in: None };

    /// Returns whether it runs.
    fn start_if_ended(&mut self, work: fn()) -> bool {
        let own = Some(process::id());
        if self.runs_in != own && thread::Builder::new().name("lockfence-log".to_owned()).spawn(work).is_ok()
        {
            self.runs_in = own;
        }
        self.runs_in == own
    }
}

/// All that a subscriber would have seen of the thread on which an event happened, or on which its task was started.
#[derive(Clone)]
struct Origin {
    subscriber: Dispatch,
    span: Span,
    runtime: Option<Handle>,
}

/// A task's origin. Tasks never enter their span, because that calls the subscriber.
struct TaskOrigin(Origin);

tokio::task_local! {
    static ORIGIN: TaskOrigin;
}

impl Origin {
    fn here(span: impl FnOnce() -> Span) -> Self {
        ORIGIN.try_with(|task| task.0.clone()).unwrap_or_else(|_| Self {
            subscriber: dispatcher::get_default(Dispatch::clone),
            span: span(),
            runtime: Handle::try_current().ok(),
        })
    }
}

impl Drop for TaskOrigin {
    /// Closing a span also calls the subscriber.
    fn drop(&mut self) {
        if !self.0.span.is_disabled() {
            let origin = Origin { span: mem::replace(&mut self.0.span, Span::none()), ..self.0.clone() };
            add(Event { emit: Box::new(|| ()), level: Level::DEBUG, at: Instant::now(), origin });
        }
    }
}

/// Lets a lock's task log to the caller's subscriber, in a span of its own.
pub(crate) fn of_lock<T: Future>(lock: &[u8], task: T) -> impl Future<Output = T::Output> + use<T> {
    let span = || tracing::debug_span!("lockfence", lock = %lock.escape_ascii());
    ORIGIN.scope(TaskOrigin(Origin::here(span)), task)
}

/// Lets a task log to the subscriber of the code that starts it.
pub(crate) fn inherit<T: Future>(task: T) -> impl Future<Output = T::Output> {
    ORIGIN.scope(TaskOrigin(Origin::here(Span::none)), task)
}

struct Event {
    emit: Box<dyn FnOnce() + Send>,
    level: Level,
    at: Instant,
    origin: Origin,
}

impl Event {
    fn log(self) {
        let Self { emit, origin: Origin { subscriber, span, runtime }, .. } = self;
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

/// Whether a subscriber may want the events of `site`. `tracing` asks the current thread's subscriber, and keeps the answer.
pub(crate) fn is_of_interest(site: &'static DefaultCallsite) -> bool {
    let in_task = ORIGIN.try_with(|task| dispatcher::with_default(&task.0.subscriber, || site.interest()));
    !in_task.unwrap_or_else(|_| site.interest()).is_never()
}

/// Whether the program's logger for the crate `log` may want the event. With its feature `log`, `tracing` passes events on.
pub(crate) fn is_for_log(event: &tracing::Metadata<'_>) -> bool {
    let level = match *event.level() {
        Level::ERROR => log::Level::Error,
        Level::WARN => log::Level::Warn,
        Level::INFO => log::Level::Info,
        _ => log::Level::Debug,
    };
    if tracing_core::LevelFilter::current() == tracing_core::LevelFilter::OFF {
        return log::log_enabled!(target: event.target(), level);
    }
    // The logger may be a bridge to the subscriber, whose filters would apply a rejection to this thread's next event. So skip
    // `log_enabled!`, and pass on INFO and above in case the application uses the `log-always` feature.
    level <= log::max_level().min(log::LevelFilter::Info)
}

pub(crate) fn queue(level: Level, emit: impl FnOnce() + Send + 'static) {
    add(Event { emit: Box::new(emit), level, at: Instant::now(), origin: Origin::here(Span::current) });
}

fn add(event: Event) {
    let mut queue = QUEUE.lock();
    if queue.events.len() >= QUEUED_MAX {
        queue.dropped += 1;
        return;
    }
    // If no thread can be started, the next event tries again.
    queue.writer.start_if_ended(log_all);
    queue.busy_since.get_or_insert(event.at);
    queue.events.push_back(event);
    queue.queued += 1;
    WAKE_WRITER.notify_one();
}

fn log_all() {
    let mut linger = Duration::ZERO;
    while let Some(event) = next(linger) {
        linger = if event.level == Level::DEBUG { LINGER } else { Duration::ZERO };
        // A subscriber may panic, as `println!` does on a closed pipe.
        let _ = panic::catch_unwind(AssertUnwindSafe(|| event.log()));
        drop(count_as_logged());
    }
}

/// Counts one more event as logged, and returns the waiters to wake.
fn count_as_logged() -> Option<Vec<oneshot::Sender<()>>> {
    let queue = &mut *QUEUE.lock();
    queue.logged += 1;
    queue.busy_since = queue.events.front().map(|event| event.at);
    LOGGED.notify_all();
    queue.waiters.remove(&queue.logged)
}

fn next(within: Duration) -> Option<Event> {
    let waited = WAKE_WRITER.wait_timeout_while(QUEUE.lock(), within, |queue| queue.events.is_empty());
    let (mut queue, _) = waited.unwrap_or_else(PoisonError::into_inner);
    let mut event = queue.events.pop_front();
    if event.is_none() {
        queue.writer = Thread::ENDED;
    }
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

/// How many events were queued so far.
pub(crate) fn count() -> u64 {
    QUEUE.lock().queued
}

/// Waits until the queued events are logged, unless the log has stalled. Do not call this from a task that renews a lease.
pub(crate) async fn written() {
    if let Some((told, patience)) = join_waiters() {
        timeout(patience, told).await;
    }
}

/// Keeps [`block_briefly_up_to`] from delaying the work, or the news of a loss, under a lease with this TTL.
pub(crate) fn limit_blocking_for(ttl_ms: u64) {
    let hundredth_us = ttl_ms.saturating_mul(10);
    if hundredth_us < BLOCKING_PATIENCE_US.load(Ordering::Relaxed) {
        BLOCKING_PATIENCE_US.fetch_min(hundredth_us, Ordering::Relaxed);
    }
}

/// Blocks until the events before an earlier [`count`] are logged, but only while the log keeps up.
pub(crate) fn block_briefly_up_to(count: u64) {
    thread_local! {
        /// When this thread last blocked, and how much of its patience was spent by then.
        static BLOCKED: Cell<Option<(Instant, Duration)>> = const { Cell::new(None) };
    }
    let (queue, now) = (QUEUE.lock(), Instant::now());
    let Some(busy_since) = queue.busy_since else { return };
    let (last_blocked, spent) = BLOCKED.get().unwrap_or((now, Duration::ZERO));
    let spent = spent.saturating_sub(last_blocked.elapsed() / RECOVERY_FACTOR);
    let patience = Duration::from_micros(BLOCKING_PATIENCE_US.load(Ordering::Relaxed));
    let patience = patience.saturating_sub(busy_since.elapsed().max(spent));
    drop(LOGGED.wait_timeout_while(queue, patience, |queue| queue.logged < count));
    BLOCKED.set(Some((Instant::now(), spent + now.elapsed())));
}

fn join_waiters() -> Option<(oneshot::Receiver<()>, Duration)> {
    let mut queue = QUEUE.lock();
    let (patience, count, (tell, told)) = (queue.patience()?, queue.queued, oneshot::channel());
    queue.waiters.entry(count).or_default().push(tell);
    Some((told, patience))
}

fn block_until_written() {
    let queue = QUEUE.lock();
    if let Some(patience) = queue.patience() {
        drop(LOGGED.wait_timeout_while(queue, patience, |queue| queue.busy_since.is_some()));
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
        queue(Level::WARN, move || {
            tell_stalled.send(0).unwrap();
            resumed.recv().unwrap();
        });
        assert_eq!(logged.recv(), Ok(0));
        for (number, tell) in (1..2 * QUEUED_MAX).zip(std::iter::repeat(tell)) {
            queue(Level::WARN, move || tell.send(number).unwrap());
        }
        drop(resume);
        assert!(logged.iter().eq(1..=QUEUED_MAX));
    }

    #[test]
    fn a_thread_of_another_process_is_started_again() {
        let mut inherited = Thread { runs_in: Some(process::id() + 1) };
        assert!(inherited.start_if_ended(|| ()));
        assert_eq!(inherited.runs_in, Some(process::id()));
    }
}
