//! Runs the library's tasks and timers, so that no lock depends on the application's runtime.
//!
//! A [`task`] belongs to no thread. It runs on the thread that wakes it: the caller's when a lock is requested or released, and
//! the reader's when a reply arrives. So a short lock never leaves the application's runtime. Timers belong to the [`keeper`],
//! the library's one thread, which therefore renews the long locks, and carries on whenever the application is blocked.

mod blocking;
mod keeper;
mod task;
mod time;
mod turn;

pub(crate) use blocking::{
    block_on, ended_at, ignore_runtime, is_runtime_ending, note_end_of, reading_runtime, runtime_here,
};
pub(crate) use keeper::{Alarm, Keeper, process_id};
pub(crate) use task::{Promise, call, promise, spawn, yield_now};
pub(crate) use time::{deadline, left, sleep, sleep_until, timeout, timeout_at};
pub(crate) use turn::Turn;
