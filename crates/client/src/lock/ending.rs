//! Locks that the program has dropped, and whose release has no answer yet.
//!
//! Dropping a guard or future only notifies the lock's task. A non-blocking acquire that follows must wait for the release, or it
//! would find the lock taken by this client's old lease.

use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use tokio::sync::watch;

use crate::mutex::Mutex;

/// For each lock, channels that close when its releases have ended, by number.
type ByLock = HashMap<Vec<u8>, BTreeMap<u64, watch::Receiver<()>>>;

/// Numbers the releases in the order in which they begin.
static BEGUN: AtomicU64 = AtomicU64::new(0);

/// The pending releases of one client.
#[derive(Clone, Debug, Default)]
pub(crate) struct Endings(Arc<Mutex<ByLock>>);

/// One release that is under way until this is dropped.
pub(super) struct Ending {
    all: Endings,
    lock: Vec<u8>,
    number: u64,
    _channel: watch::Sender<()>,
    /// Runs if this is dropped before [`Self::finish`].
    fallback: Option<Box<dyn FnOnce() + Send>>,
}

impl Endings {
    pub(super) fn begin(&self, lock: &[u8]) -> Ending {
        let (channel, closed) = watch::channel(());
        let number = BEGUN.fetch_add(1, Ordering::Relaxed);
        self.0.lock().entry(lock.to_vec()).or_default().insert(number, closed);
        Ending { all: self.clone(), lock: lock.to_vec(), number, _channel: channel, fallback: None }
    }

    /// Whether a release of `lock` is under way.
    pub(crate) fn has(&self, lock: &[u8]) -> bool {
        self.0.lock().contains_key(lock)
    }

    /// Waits for the releases of `lock` that have begun by now, and returns whether they have ended. It waits at most `within`:
    /// their runtime may not be running.
    pub(crate) async fn wait(&self, lock: &[u8], within: Duration) -> bool {
        let newest_up_to = |limit: u64| {
            let by_lock = self.0.lock();
            by_lock.get(lock)?.range(..=limit).next_back().map(|(number, ending)| (*number, ending.clone()))
        };
        let Some((limit, _)) = newest_up_to(u64::MAX) else { return true };
        let ended = async {
            while let Some((_, mut ending)) = newest_up_to(limit) {
                // Nothing is ever sent: this returns when the channel closes.
                let _ = ending.changed().await;
            }
        };
        tokio::time::timeout(within, ended).await.is_ok()
    }
}

impl Ending {
    pub(super) fn with_fallback(mut self, fallback: impl FnOnce() + Send + 'static) -> Self {
        self.fallback = Some(Box::new(fallback));
        self
    }

    /// The release is confirmed, or given up.
    pub(super) fn finish(mut self) {
        self.fallback = None;
    }
}

impl Drop for Ending {
    fn drop(&mut self) {
        if let Some(fallback) = self.fallback.take() {
            fallback();
        }
        let mut by_lock = self.all.0.lock();
        let Some(endings) = by_lock.get_mut(&self.lock) else { return };
        endings.remove(&self.number);
        if endings.is_empty() {
            by_lock.remove(&self.lock);
        }
    }
}
