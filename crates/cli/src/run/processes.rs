//! The processes below and above lockfence, read from /proc.

use std::path::Path;
use std::{fs, iter};

use nix::unistd::Pid;

/// A process, by its number in /proc and that of its parent.
struct Entry {
    number: u32,
    parent: u32,
}

/// All processes below this one, parents first, without those in `except` and below them.
///
/// Zombies count. A process may start another one and end while /proc is read, and then only its zombie shows that.
pub(crate) fn descendants(except: &[Pid]) -> Vec<Pid> {
    let Some(own) = entry(Path::new("/proc/self")) else { return Vec::new() };
    let depth = pids_in_namespaces(own.number).len().saturating_sub(1);
    let folders = fs::read_dir("/proc").into_iter().flatten().flatten();
    let entries: Vec<Entry> = folders.filter_map(|folder| entry(&folder.path())).collect();
    let mut found = Vec::new();
    let mut parents = vec![own.number];
    while let Some(parent) = parents.pop() {
        for child in entries.iter().filter(|entry| entry.parent == parent) {
            let pid = own_pid(child.number, depth);
            if pid.is_none_or(|pid| !except.contains(&pid)) {
                found.extend(pid);
                parents.push(child.number);
            }
        }
    }
    found
}

/// The variables of each process above this one, as `name=value`. Those of another user's process cannot be read.
pub(crate) fn environments_above() -> impl Iterator<Item = Vec<Vec<u8>>> {
    let parent = |child: &Entry| entry(Path::new(&format!("/proc/{}", child.parent)));
    iter::successors(entry(Path::new("/proc/self")), parent).skip(1).map(|process| {
        let bytes = fs::read(format!("/proc/{}/environ", process.number)).unwrap_or_default();
        bytes.split(|byte| *byte == 0).map(<[u8]>::to_vec).collect()
    })
}

/// From `PID (NAME) STATE PARENT …`. A name may contain any bytes.
fn entry(folder: &Path) -> Option<Entry> {
    let stat = read(&folder.join("stat"));
    let number = stat.split(' ').next()?.parse().ok()?;
    let parent = stat.rsplit_once(") ")?.1.split(' ').nth(1)?.parse().ok()?;
    Some(Entry { number, parent })
}

/// The number by which lockfence signals a process. In a sandbox, /proc may belong to a namespace `depth` levels further out.
fn own_pid(number: u32, depth: usize) -> Option<Pid> {
    if depth == 0 {
        return Some(Pid::from_raw(number.cast_signed()));
    }
    pids_in_namespaces(number).get(depth).copied()
}

fn pids_in_namespaces(number: u32) -> Vec<Pid> {
    let status = read(Path::new(&format!("/proc/{number}/status")));
    let pids = status.lines().find_map(|line| line.strip_prefix("NSpid:")).unwrap_or_default();
    pids.split_whitespace().filter_map(|pid| pid.parse().ok()).map(Pid::from_raw).collect()
}

/// Empty if the process has exited.
fn read(file: &Path) -> String {
    String::from_utf8_lossy(&fs::read(file).unwrap_or_default()).into_owned()
}
