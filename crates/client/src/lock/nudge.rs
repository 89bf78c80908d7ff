//! Keeps a runtime's timers and sockets polled while a task blocks one of its workers.
//!
//! Only one idle worker of tokio polls them. If that worker then runs a task that blocks, the others sleep on, and no lease is
//! renewed. So one thread gives each runtime that holds a lock an empty task now and then. The worker that wakes for the task
//! takes over the polling.

use std::future::poll_fn;
use std::io;
use std::pin::pin;
use std::sync::LazyLock;
use std::thread::{self, JoinHandle};
use std::time::Duration;

use tokio::runtime::{self, Handle};

use crate::mutex::Mutex;

/// The pause between nudges is the TTL divided by this, clamped to the limits below.
const PART_OF_TTL: u32 = 10;
const PAUSE_MIN: Duration = Duration::from_millis(10);
const PAUSE_MAX: Duration = Duration::from_millis(100);

static STATE: Mutex<State> = Mutex::new(State { runtimes: Vec::new(), pause: None });

/// It starts when it is first needed, and ends with the process.
static THREAD: LazyLock<io::Result<JoinHandle<()>>> =
    LazyLock::new(|| thread::Builder::new().name("lockfence-nudge".to_owned()).spawn(run));

struct State {
    runtimes: Vec<Holding>,
    /// How long the thread sleeps; `None` for as long as no lock is held.
    pause: Option<Duration>,
}

/// A runtime, and how many of its locks need these nudges.
struct Holding {
    need: Need,
    handle: Handle,
    locks: usize,
}

#[derive(Clone, Copy, PartialEq, Eq)]
struct Need {
    runtime: runtime::Id,
    pause: Duration,
}

/// A runtime is nudged until this is dropped. It belongs to a lock's task, so it ends with that runtime at the latest.
pub(super) struct Nudges(Need);

impl Nudges {
    /// For a lock on the current runtime. `None` if that has no second worker to wake.
    pub(super) fn start(ttl: Duration) -> Option<Self> {
        let handle = Handle::current();
        if handle.metrics().num_workers() < 2 {
            return None;
        }
        let thread = THREAD.as_ref().ok()?.thread();
        let need = Need { runtime: handle.id(), pause: (ttl / PART_OF_TTL).clamp(PAUSE_MIN, PAUSE_MAX) };
        let mut state = STATE.lock();
        match state.runtimes.iter_mut().find(|holding| holding.need == need) {
            Some(holding) => holding.locks += 1,
            None => state.runtimes.push(Holding { need, handle, locks: 1 }),
        }
        // A release leaves the pause as it is, so a series of short locks wakes the thread only once in each pause.
        if state.pause.is_none_or(|pause| need.pause < pause) {
            state.pause = Some(need.pause);
            drop(state);
            thread.unpark();
        }
        Some(Self(need))
    }
}

impl Drop for Nudges {
    fn drop(&mut self) {
        STATE.lock().runtimes.retain_mut(|holding| {
            holding.locks -= usize::from(holding.need == self.0);
            holding.locks > 0
        });
    }
}

/// Awaits an application request that may wake a task on which renewals depend.
pub(crate) async fn sharing_woken_tasks<T>(request: impl Future<Output = T>) -> T {
    let mut request = pin!(request);
    poll_fn(|cx| {
        let polled = request.as_mut().poll(cx);
        if polled.is_pending() {
            share_woken_task();
        }
        polled
    })
    .await
}

/// Lets another worker steal the task that this thread woke last.
///
/// tokio puts that task in its worker's LIFO slot, where it is stuck if the worker blocks. Spawning an empty task moves it out.
pub(super) fn share_woken_task() {
    if let Ok(handle) = Handle::try_current() {
        handle.spawn(async {});
    }
}

fn run() {
    loop {
        let pause = STATE.lock().pause;
        pause.map_or_else(thread::park, thread::park_timeout);
        if pause.is_some() {
            nudge_all();
        }
    }
}

fn nudge_all() {
    let mut state = STATE.lock();
    state.pause = state.runtimes.iter().map(|holding| holding.need.pause).min();
    let handles: Vec<Handle> = state.runtimes.iter().map(|holding| holding.handle.clone()).collect();
    drop(state);
    // A task in the queue has woken a worker already. If all workers are blocked, more tasks would only pile up.
    for handle in handles.iter().filter(|handle| handle.metrics().global_queue_depth() == 0) {
        handle.spawn(async {});
    }
}
