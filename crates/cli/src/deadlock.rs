//! Finds lasting cycles of waits. It does no I/O, and needs no clock: each hold and each wait has its age.
//!
//! A process is known by its holder name. Its threads share that name, so a cycle is only a possible deadlock.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use lockfence_client::Owner;

/// A cycle counts once every hold and every wait in it has lasted this long. Busy processes form shorter ones all the time.
pub(crate) const LASTING: Duration = Duration::from_secs(5);
/// The search ends after so many cycles.
const CYCLES_MAX: usize = 100;

/// A lock that has waiters.
pub(crate) struct Awaited {
    pub(crate) name: Vec<u8>,
    /// Whether any one holder's release lets a waiter in.
    pub(crate) is_semaphore: bool,
    /// Whether `holders` is complete.
    pub(crate) has_all_holders: bool,
    pub(crate) holders: Vec<Party>,
    pub(crate) waiters: Vec<Party>,
}

/// A holder or a waiter, and for how long it has been one.
pub(crate) struct Party {
    pub(crate) owner: Owner,
    pub(crate) age: Duration,
}

/// `waiter` waits for `lock`, which `holder` holds.
#[derive(Clone, Copy)]
pub(crate) struct Wait<'l> {
    pub(crate) waiter: &'l Party,
    pub(crate) lock: &'l Awaited,
    pub(crate) holder: &'l Party,
}

/// Each wait's holder is the next wait's waiter, and the last one's holder is the first waiter.
pub(crate) struct Cycle<'l>(pub(crate) Vec<Wait<'l>>);

/// For each process, its lasting waits and their locks.
type Waiting<'l> = BTreeMap<&'l [u8], Vec<(&'l Party, &'l Awaited)>>;

impl Party {
    /// An owner without a name stands for itself.
    fn process(&self) -> &[u8] {
        self.owner.name().unwrap_or(self.owner.bytes())
    }

    fn has_lasted(&self) -> bool {
        self.age >= LASTING
    }
}

impl Cycle<'_> {
    /// For how long all of its holds and waits have existed together.
    pub(crate) fn age(&self) -> Duration {
        self.0.iter().map(|wait| wait.waiter.age.min(wait.holder.age)).min().unwrap_or_default()
    }
}

/// Lasting cycles, of which no two share a process. A process that only waits behind a cycle is not part of it.
pub(crate) fn cycles(locks: &[Awaited]) -> Vec<Cycle<'_>> {
    let mut waiting = Waiting::new();
    for lock in locks {
        for waiter in lock.waiters.iter().filter(|waiter| waiter.has_lasted()) {
            waiting.entry(waiter.process()).or_default().push((waiter, lock));
        }
    }
    let mut cycles = Vec::new();
    while cycles.len() < CYCLES_MAX {
        keep_only_stuck(&mut waiting);
        let Some(cycle) = first_cycle(&waiting) else { break };
        for wait in &cycle.0 {
            waiting.remove(wait.waiter.process());
        }
        cycles.push(cycle);
    }
    cycles
}

/// A process that does not wait can release its locks, and then so can those that wait only for it.
fn keep_only_stuck(waiting: &mut Waiting) {
    loop {
        let free = waiting.keys().filter(|process| blocked_wait(process, waiting).is_none());
        let free = BTreeSet::from_iter(free.copied());
        if free.is_empty() {
            return;
        }
        waiting.retain(|process, _| !free.contains(process));
    }
}

/// Follows the waits until a process repeats.
fn first_cycle<'l>(waiting: &Waiting<'l>) -> Option<Cycle<'l>> {
    let (mut path, mut positions) = (Vec::new(), BTreeMap::new());
    let mut process = *waiting.keys().next()?;
    loop {
        if let Some(start) = positions.insert(process, path.len()) {
            return Some(Cycle(path.split_off(start)));
        }
        let wait = blocked_wait(process, waiting)?;
        path.push(wait);
        process = wait.holder.process();
    }
}

/// A wait of `process` that cannot end while the other processes in `waiting` wait.
fn blocked_wait<'l>(process: &[u8], waiting: &Waiting<'l>) -> Option<Wait<'l>> {
    // A process that waits for its own lock usually has two threads, of which one is working.
    let blocks = |holder: &Party| {
        holder.has_lasted() && holder.process() != process && waiting.contains_key(holder.process())
    };
    waiting.get(process)?.iter().find_map(|&(waiter, lock)| {
        if lock.is_semaphore && !(lock.has_all_holders && lock.holders.iter().all(blocks)) {
            return None;
        }
        Some(Wait { waiter, lock, holder: lock.holders.iter().find(|holder| blocks(holder))? })
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Processes are separated by spaces. Each has been there for a minute, or for the seconds after its `=`.
    fn lock(name: &str, holders: &str, waiters: &str) -> Awaited {
        let party = |word: &str| {
            let (process, seconds) = word.split_once('=').unwrap_or((word, "60"));
            let owner = format!("{process}/{name}").into_bytes().into();
            Party { owner, age: Duration::from_secs(seconds.parse().unwrap()) }
        };
        Awaited {
            name: name.into(),
            is_semaphore: false,
            has_all_holders: true,
            holders: holders.split_whitespace().map(party).collect(),
            waiters: waiters.split_whitespace().map(party).collect(),
        }
    }

    fn semaphore(name: &str, holders: &str, waiters: &str) -> Awaited {
        Awaited { is_semaphore: true, ..lock(name, holders, waiters) }
    }

    /// Each wait as `waiter>lock>holder`.
    fn found(locks: &[Awaited]) -> Vec<String> {
        let wait = |wait: &Wait| {
            [wait.waiter.process(), &wait.lock.name, wait.holder.process()]
                .map(String::from_utf8_lossy)
                .join(">")
        };
        cycles(locks).iter().map(|cycle| Vec::from_iter(cycle.0.iter().map(wait)).join(" ")).collect()
    }

    #[test]
    fn a_cycle_is_as_old_as_its_youngest_part() {
        let locks = [lock("x", "a", "c"), lock("y", "b=7", "a"), lock("z", "c", "b=9")];
        assert_eq!(found(&locks), ["a>y>b b>z>c c>x>a"]);
        assert_eq!(cycles(&locks)[0].age().as_secs(), 7);
    }

    #[test]
    fn a_chain_is_no_cycle() {
        assert!(found(&[lock("x", "a", "b"), lock("y", "b", "c"), lock("reserved", "", "a")]).is_empty());
    }

    #[test]
    fn a_new_wait_or_a_new_holder_shows_progress() {
        assert!(found(&[lock("x", "a", "b=4"), lock("y", "b", "a")]).is_empty());
        assert!(found(&[lock("x", "a=4", "b"), lock("y", "b", "a")]).is_empty());
        assert_eq!(found(&[lock("x", "a=5", "b=5"), lock("y", "b", "a")]).len(), 1);
    }

    #[test]
    fn threads_of_one_process_may_wait_for_each_other() {
        assert!(found(&[lock("x", "a", "a"), lock("y", "a", "a b")]).is_empty());
    }

    #[test]
    fn each_cycle_is_found_once_and_without_those_behind_it() {
        let locks = [lock("w", "b", "a c d"), lock("x", "c", "b"), lock("y", "d", "e"), lock("z", "e", "d")];
        assert_eq!(found(&locks), ["b>x>c c>w>b", "d>z>e e>y>d"]);
    }

    #[test]
    fn one_stuck_reader_blocks_a_writer() {
        assert_eq!(found(&[lock("x", "working a", "b"), lock("y", "b", "a")]), ["a>y>b b>x>a"]);
        assert_eq!(found(&[lock("x", "a b", "a b")]), ["a>x>b b>x>a"]);
    }

    #[test]
    fn a_semaphore_blocks_only_if_all_its_holders_are_stuck() {
        assert_eq!(found(&[semaphore("s", "a b", "c"), lock("x", "c", "a b")]), ["a>x>c c>s>a"]);
        assert!(found(&[semaphore("s", "a working", "c"), lock("x", "c", "a")]).is_empty());
        let partly_known = Awaited { has_all_holders: false, ..semaphore("s", "a", "c") };
        assert!(found(&[partly_known, lock("x", "c", "a")]).is_empty());
    }

    #[test]
    fn worker_pools_that_share_a_semaphore_are_not_stuck() {
        assert!(found(&[semaphore("s", "a b", "a b")]).is_empty());
    }

    #[test]
    fn owners_without_a_name_are_compared_whole() {
        let party = |owner: &str| vec![Party { owner: owner.as_bytes().into(), age: LASTING }];
        let plain = |name, holder, waiter| Awaited {
            holders: party(holder),
            waiters: party(waiter),
            ..lock(name, "", "")
        };
        assert_eq!(found(&[plain("x", "a", "b"), plain("y", "b", "a")]), ["a>y>b b>x>a"]);
        assert!(found(&[plain("x", "a", "b"), plain("y", "c", "d")]).is_empty());
    }
}
