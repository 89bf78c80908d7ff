//! The library's thread, and its table of alarms. It runs no code of the application, and reads no files.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::sync::{OnceLock, mpsc};
use std::task::Waker;
use std::time::Instant;
use std::{io, panic, process, thread};

use tokio::runtime::{self, Handle};
use tokio::sync::Notify;

use super::turn::Turn;
use crate::mutex::Mutex;

/// After this many alarms the thread reads its sockets, so that a burst of timeouts hides no reply to a renewal.
const ALARMS_AT_ONCE: usize = 64;

/// The PID. Asking the system each time would take a tenth of a lock's time.
pub(crate) fn process_id() -> u32 {
    thread_local!(static KNOWN: RefCell<(forkguard::Guard, u32)> = RefCell::new((forkguard::new(), process::id())));
    KNOWN.with_borrow_mut(|(guard, id)| {
        if guard.detected_fork() {
            *id = process::id();
        }
        *id
    })
}

/// When an alarm is due, and a number that tells equal times apart.
type Ticket = (Instant, u64);

/// One process's thread. It starts when it is first needed, and ends with the process.
#[derive(Debug, Default)]
pub(crate) struct Keeper {
    process: u32,
    runtime: OnceLock<Handle>,
    starting: Mutex<()>,
    table: Mutex<Table>,
    bell: Notify,
    /// The keeper of a forked child, which inherits this value but no thread.
    successor: OnceLock<Box<Keeper>>,
}

#[derive(Debug, Default)]
struct Table {
    alarms: BTreeMap<Ticket, Waker>,
    serial: u64,
    /// A cancelled alarm leaves this as it is, so that a series of short locks does not ring the bell.
    wakes_at: Option<Instant>,
}

/// A call of a waker at a certain time, on the keeper's thread. Dropping this cancels it.
#[derive(Debug)]
pub(crate) struct Alarm {
    keeper: &'static Keeper,
    ticket: Ticket,
}

impl Keeper {
    /// The keeper of this process.
    pub(crate) fn current() -> &'static Self {
        static FIRST: OnceLock<Keeper> = OnceLock::new();
        let process = process_id();
        let new = || Self { process, ..Self::default() };
        let mut newest = FIRST.get_or_init(new);
        while let Some(successor) = newest.successor.get() {
            newest = successor;
        }
        if newest.process == process { newest } else { newest.successor.get_or_init(|| Box::new(new())) }
    }

    /// Whether this is the keeper of a parent process, whose locks and connections a child must leave alone.
    pub(crate) fn is_inherited(&self) -> bool {
        self.process != process_id()
    }

    /// The thread's runtime. If the thread cannot be started, the next call tries again.
    pub(crate) fn runtime(&'static self) -> io::Result<&'static Handle> {
        if let Some(runtime) = self.runtime.get() {
            return Ok(runtime);
        }
        let _starting = self.starting.lock();
        if let Some(runtime) = self.runtime.get() {
            return Ok(runtime);
        }
        let explain = |error| io::Error::other(format!("the library cannot start its thread: {error}"));
        let runtime = self.start().map_err(explain)?;
        Ok(self.runtime.get_or_init(|| runtime))
    }

    fn start(&'static self) -> io::Result<Handle> {
        let (tell, started) = mpsc::channel();
        thread::Builder::new().name("lockfence".to_owned()).spawn(move || {
            match runtime::Builder::new_current_thread().enable_io().enable_time().build() {
                Ok(runtime) => {
                    drop(tell.send(Ok(runtime.handle().clone())));
                    runtime.block_on(self.ring_alarms());
                }
                Err(error) => drop(tell.send(Err(error))),
            }
        })?;
        started.recv().map_err(io::Error::other)?
    }

    /// Sets an alarm.
    pub(crate) fn alarm(&'static self, at: Instant, waker: Waker) -> Alarm {
        Alarm { keeper: self, ticket: self.enter(at, waker) }
    }

    /// Calls `waker` on the keeper's thread, as soon as the alarms that are already due have rung.
    pub(super) fn wake_soon(&'static self, waker: Waker) {
        self.enter(Instant::now(), waker);
    }

    fn enter(&'static self, at: Instant, waker: Waker) -> Ticket {
        let mut table = self.table.lock();
        table.serial += 1;
        let ticket = (at, table.serial);
        table.alarms.insert(ticket, waker);
        if table.wakes_at.is_none_or(|wakes_at| at < wakes_at) {
            table.wakes_at = Some(at);
            drop(table);
            self.bell.notify_one();
        }
        ticket
    }

    async fn ring_alarms(&self) {
        loop {
            let (due, wakes_at) = self.take_due();
            let turn = Turn::begin();
            for waker in due {
                // Some wakers are the application's.
                let _ = panic::catch_unwind(|| waker.wake());
            }
            drop(turn);
            match wakes_at {
                Some(at) if at <= Instant::now() => tokio::task::yield_now().await,
                Some(at) => drop(tokio::time::timeout_at(at.into(), self.bell.notified()).await),
                None => self.bell.notified().await,
            }
        }
    }

    /// Returns the first alarms that are due, and when to look again.
    fn take_due(&self) -> (Vec<Waker>, Option<Instant>) {
        let (mut table, now, mut due) = (self.table.lock(), Instant::now(), Vec::new());
        while due.len() < ALARMS_AT_ONCE
            && let Some(alarm) = table.alarms.first_entry().filter(|alarm| alarm.key().0 <= now)
        {
            due.push(alarm.remove());
        }
        let promised = table.wakes_at.filter(|at| *at > now);
        table.wakes_at = promised.or(table.alarms.first_key_value().map(|((at, _), _)| *at));
        (due, table.wakes_at)
    }
}

impl Alarm {
    pub(crate) const fn at(&self) -> Instant {
        self.ticket.0
    }
}

impl Drop for Alarm {
    fn drop(&mut self) {
        // Dropped after the mutex, because the last waker of a task takes the task's own alarms with it.
        let _waker = self.keeper.table.lock().alarms.remove(&self.ticket);
    }
}
