//! A client's releases that are under way. Their leases must not pass for another client's lock, and an exit waits for them.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use tokio::sync::watch;

use crate::driver::{deadline, timeout_at};
use crate::mutex::Mutex;

/// A lock's name, and the number of its release.
type Key = (Arc<[u8]>, u64);

#[derive(Clone, Debug, Default)]
pub(crate) struct Releases(Arc<Mutex<Table>>);

#[derive(Debug, Default)]
struct Table {
    begun: u64,
    open: BTreeMap<Key, Entry>,
}

#[derive(Debug)]
struct Entry {
    of: Of,
    /// The first caller that waits for the release adds this channel, which closes at its end.
    channel: Option<watch::Sender<()>>,
}

/// Whose leases a release ends.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Of {
    /// The application's, which has given up its guard or its future.
    Caller,
    /// The application's, whose runtime is dropping its guards one by one. Each drop blocks, so it waits only for a majority.
    Exit,
    /// Those of an attempt that has failed.
    Attempt,
}

/// One release that is under way until this is dropped.
pub(super) struct Pending {
    releases: Releases,
    key: Key,
}

impl Releases {
    pub(super) fn begin(&self, lock: &Arc<[u8]>, of: Of) -> Pending {
        let mut table = self.0.lock();
        table.begun += 1;
        let key = (lock.clone(), table.begun);
        table.open.insert(key.clone(), Entry { of, channel: None });
        Pending { releases: self.clone(), key }
    }

    /// Whether a release of `lock` is under way.
    pub(super) fn has(&self, lock: &Arc<[u8]>) -> bool {
        self.0.lock().open.range((lock.clone(), 0)..=(lock.clone(), u64::MAX)).next().is_some()
    }

    /// Waits up to `within` for the releases of `lock` that have begun by now, and returns whether they have ended.
    /// `only` leaves out the other kinds.
    pub(super) async fn wait(&self, lock: &Arc<[u8]>, only: Option<Of>, within: Duration) -> bool {
        let begun = (lock.clone(), 0)..=(lock.clone(), self.0.lock().begun);
        let newest = || {
            let mut table = self.0.lock();
            let mut entries = table.open.range_mut(begun.clone()).map(|(_, entry)| entry);
            Some(
                entries
                    .rfind(|entry| only.is_none_or(|of| of == entry.of))?
                    .channel
                    .get_or_insert_default()
                    .subscribe(),
            )
        };
        let until = deadline(within);
        while let Some(mut release) = newest() {
            // Nothing is ever sent: this returns when the channel closes.
            if timeout_at(until, release.changed()).await.is_none() {
                return false;
            }
        }
        true
    }
}

impl Drop for Pending {
    fn drop(&mut self) {
        self.releases.0.lock().open.remove(&self.key);
    }
}
