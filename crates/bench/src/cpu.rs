//! Processor time, as Linux counts it.

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};

/// Nanoseconds for which a process's main thread has been running.
pub(crate) fn main_thread_ns(pid: u32) -> u64 {
    thread_ns(Path::new(&format!("/proc/{pid}/task/{pid}")))
}

/// Counts the time of all threads of a process. A thread that ends before the count is read does not add to it.
pub(crate) struct Meter {
    pid: u32,
    at_start: BTreeMap<PathBuf, u64>,
}

impl Meter {
    pub(crate) fn start(pid: u32) -> Self {
        Self { pid, at_start: threads(pid).collect() }
    }

    pub(crate) fn ns(&self) -> u64 {
        let since_start =
            |(thread, ns): (PathBuf, u64)| ns.saturating_sub(*self.at_start.get(&thread).unwrap_or(&0));
        threads(self.pid).map(since_start).sum()
    }
}

fn threads(pid: u32) -> impl Iterator<Item = (PathBuf, u64)> {
    let threads = fs::read_dir(format!("/proc/{pid}/task")).into_iter().flatten().flatten();
    threads.map(|thread| (thread.path(), thread_ns(&thread.path())))
}

fn thread_ns(folder: &Path) -> u64 {
    let text = fs::read_to_string(folder.join("schedstat")).unwrap_or_default();
    text.split_whitespace().next().and_then(|ns| ns.parse().ok()).unwrap_or(0)
}
