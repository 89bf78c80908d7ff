//! Suspends the work for a moment, so that no process can fork between the list of processes and their signal.
//!
//! Parents are suspended first and resumed last. Otherwise a shell or `su` would notice that its child has stopped.

use std::collections::BTreeSet;
use std::thread;
use std::time::{Duration, Instant};

use nix::sys::signal::{Signal, kill};

use super::processes::Descendant;

/// After this time, the signal is sent even if some processes still run.
const PATIENCE: Duration = Duration::from_millis(500);
const LOOK_AGAIN: Duration = Duration::from_micros(200);

/// Suspends the wanted processes of `list` until it shows no new one, and returns the last list. That must go to [`resume`].
pub(super) fn freeze(
    mut list: impl FnMut() -> Vec<Descendant>,
    is_wanted: impl Fn(&Descendant) -> bool,
) -> Vec<Descendant> {
    let begin = Instant::now();
    let has_time = || begin.elapsed() < PATIENCE;
    let mut seen = BTreeSet::new();
    loop {
        let processes = list();
        let new = Vec::from_iter(processes.iter().filter(|one| is_wanted(one) && seen.insert(one.pid)));
        if new.is_empty() || !has_time() {
            return processes;
        }
        for process in new.into_iter().take_while(|_| has_time()) {
            // A fork that has begun ends before its process stops.
            if kill(process.pid, Signal::SIGSTOP).is_ok() {
                while process.can_run() && has_time() {
                    thread::sleep(LOOK_AGAIN);
                }
            }
        }
    }
}

/// Also resumes those that someone else has suspended, because they would not react to their signal.
pub(super) fn resume(processes: &[Descendant]) {
    for process in processes.iter().rev() {
        let _ = kill(process.pid, Signal::SIGCONT);
    }
}
