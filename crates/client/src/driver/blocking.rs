//! Calls that block their thread. They leave its runtime alone, which may be blocked by them, or have no I/O.

use std::cell::Cell;
use std::time::Instant;

use tokio::runtime::{Handle, Id};

thread_local! {
    static IGNORES_RUNTIME: Cell<bool> = const { Cell::new(false) };
    /// The last runtime that this thread has seen end, and when it first did.
    static ENDED: Cell<Option<(Id, Instant)>> = const { Cell::new(None) };
}

/// [`runtime_here`] finds none until this is dropped.
pub(crate) struct Ignoring {
    before: bool,
}

impl Drop for Ignoring {
    fn drop(&mut self) {
        IGNORES_RUNTIME.set(self.before);
    }
}

pub(crate) fn ignore_runtime() -> Ignoring {
    Ignoring { before: IGNORES_RUNTIME.replace(true) }
}

/// The runtime that runs the caller.
pub(crate) fn runtime_here() -> Option<Handle> {
    if IGNORES_RUNTIME.get() { None } else { Handle::try_current().ok() }
}

/// The runtime that can read the caller's replies. One that ends is still current while it drops its tasks, but reads nothing.
pub(crate) fn reading_runtime() -> Option<Handle> {
    runtime_here().filter(|runtime| ended_at(runtime).is_none())
}

/// Whether the caller's runtime is dropping its tasks.
pub(crate) fn is_runtime_ending() -> bool {
    // The first condition spares nearly every request the clone of a handle.
    ENDED.get().is_some() && runtime_here().as_ref().and_then(ended_at).is_some()
}

/// When this thread first noted the end of `runtime`, if it has.
pub(crate) fn ended_at(runtime: &Handle) -> Option<Instant> {
    ENDED.get().filter(|(id, _)| *id == runtime.id()).map(|(_, at)| at)
}

pub(crate) fn note_end_of(runtime: &Handle) {
    ENDED.set(Some((runtime.id(), ended_at(runtime).unwrap_or_else(Instant::now))));
}

/// Blocks this thread until `future` has its result. This works on any thread, except in a task of the library.
pub(crate) fn block_on<T>(future: impl Future<Output = T>) -> T {
    let _ignoring = ignore_runtime();
    // A tokio task that has used up its budget would otherwise wait for a runtime that it blocks.
    pollster::block_on(tokio::task::unconstrained(future))
}
