//! Processor time, as Linux counts it.

use std::fs;
use std::path::Path;

/// Nanoseconds for which a process's main thread has been running.
pub(crate) fn main_thread_ns(pid: u32) -> u64 {
    thread_ns(Path::new(&format!("/proc/{pid}/task/{pid}")))
}

/// The same for all threads that it has now.
pub(crate) fn all_threads_ns(pid: u32) -> u64 {
    let threads = fs::read_dir(format!("/proc/{pid}/task")).into_iter().flatten().flatten();
    threads.map(|thread| thread_ns(&thread.path())).sum()
}

fn thread_ns(folder: &Path) -> u64 {
    let text = fs::read_to_string(folder.join("schedstat")).unwrap_or_default();
    text.split_whitespace().next().and_then(|ns| ns.parse().ok()).unwrap_or(0)
}
