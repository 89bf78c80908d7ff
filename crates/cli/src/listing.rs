//! Reads the locks that `ls` and `watch` show, and keeps what is needed to find deadlocks among them.

use std::io;
use std::os::unix::ffi::OsStrExt as _;

use lockfence_client::admin::{Admin, AtNode, Listing, Mode};

use crate::args::Selection;
use crate::deadlock::{self, Awaited, Cycle, LASTING, Party};
use crate::locks::{self, LISTED, Lock, State};
use crate::misplaced;

/// How a listing has ended.
pub(crate) struct Listed {
    pub(crate) nodes: Vec<AtNode<()>>,
    has_matches: bool,
    awaited: Vec<Awaited>,
}

impl Listed {
    pub(crate) fn deadlocks(&self) -> Vec<Cycle<'_>> {
        deadlock::cycles(&self.awaited)
    }

    pub(crate) fn warn_of_address(&self, selection: &Selection) {
        if !self.has_matches {
            misplaced::warn(&selection.pattern);
        }
    }
}

pub(crate) async fn start(admin: &Admin, selection: &Selection) -> Listing {
    let pattern = selection.pattern.as_bytes();
    if selection.all { admin.scan(pattern, LISTED).await } else { admin.in_use(pattern, LISTED).await }
}

/// Passes the locks to `take`, a page at a time and in the order of their names.
pub(crate) async fn read(
    mut listing: Listing,
    mut take: impl FnMut(&[Lock]) -> io::Result<()>,
) -> io::Result<Listed> {
    let (mut has_matches, mut awaited) = (false, Vec::new());
    while let Some(page) = listing.next_page().await {
        let locks = locks::all(&page);
        has_matches |= !locks.is_empty();
        awaited.extend(locks.iter().filter_map(long_awaited));
        take(&locks)?;
    }
    Ok(Listed { nodes: listing.nodes().to_vec(), has_matches, awaited })
}

/// `None` for a lock that cannot be part of a lasting cycle, so that few locks stay in memory.
fn long_awaited(lock: &Lock) -> Option<Awaited> {
    let waiters = || lock.waiter_list.iter();
    (lock.state == State::Held && waiters().any(|waiter| waiter.waited >= LASTING)).then(|| Awaited {
        name: lock.name.to_vec(),
        is_semaphore: matches!(lock.mode, Some(Mode::Limit(_))),
        has_all_holders: lock.unlisted_holders() == 0,
        holders: lock
            .leases
            .iter()
            .map(|lease| Party { owner: lease.owner.clone(), age: lease.held })
            .collect(),
        waiters: waiters().map(|waiter| Party { owner: waiter.owner.clone(), age: waiter.waited }).collect(),
    })
}
