//! Lets the release of a dropped lock finish before the program ends. The library's thread does not keep a process alive.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use futures_util::future::join_all;

use super::client_state::ClientState;
use super::lock::Lock;
use crate::driver::{self, Turn};

/// How long the end of a runtime waits for a release. It may have to connect first, perhaps to a distant server.
pub(super) const RELEASE_WITHIN: Duration = Duration::from_secs(3);

/// Makes the end of the runtime that acquired `lock` wait for its release, as the end of `main` then does. If that runtime has
/// ended already, this waits.
pub(super) fn await_release(lock: &Arc<Lock>, within: Duration) {
    let Some(runtime) = lock
        .runtime
        .as_ref()
        .filter(|_| lock.client.releases.has(&lock.request.lock) && !lock.lease.is_inherited())
    else {
        return;
    };
    let pending = BlocksIfDropped(Some(lock.clone()), within);
    runtime.spawn(async move {
        let mut pending = pending;
        if let Some(lock) = &pending.0 {
            lock.client.releases.wait(&lock.request.lock, None, within).await;
        }
        pending.0 = None;
    });
}

/// Does the same for an acquire whose future is dropped. That may have left no lease, so it waits only for one round trip.
pub(super) struct IfCancelled<'l>(pub(super) Option<&'l Arc<Lock>>);

impl Drop for IfCancelled<'_> {
    fn drop(&mut self) {
        let Some(lock) = self.0 else { return };
        // A runtime that ends may drop thousands of waiters, so they share that time.
        let ended_at = lock.runtime.as_ref().and_then(driver::ended_at);
        if ended_at.is_none_or(|at| at.elapsed() < lock.node_timeout()) {
            await_release(lock, lock.node_timeout());
        }
    }
}

/// A runtime drops its tasks when it ends.
struct BlocksIfDropped(Option<Arc<Lock>>, Duration);

impl Drop for BlocksIfDropped {
    fn drop(&mut self) {
        if let Some(lock) = &self.0 {
            // The runtime drops its other locks one by one, and each waits for its reply.
            lock.runtime.iter().for_each(driver::note_end_of);
            block_for_releases(&lock.client, [&lock.request.lock], self.1);
        }
    }
}

/// Blocks until the client's releases of these locks have their answers, unless the last such wait was in vain.
pub(crate) fn block_for_releases<'n>(
    client: &Arc<ClientState>,
    names: impl IntoIterator<Item = &'n Arc<[u8]>>,
    within: Duration,
) {
    if Turn::is_under_way() {
        return;
    }
    let pending = Vec::from_iter(names.into_iter().filter(|name| client.releases.has(name)).cloned());
    let (blocks, client) = (!client.has_waited_in_vain.load(Ordering::Relaxed), client.clone());
    if pending.is_empty() {
        return;
    }
    let (tell, ended) = driver::Promise::new();
    // A task, so that an answer also counts if this call does not wait for it.
    driver::spawn(async move {
        let have_ended = join_all(pending.iter().map(|name| client.releases.wait(name, None, within))).await;
        client.has_waited_in_vain.store(have_ended.contains(&false), Ordering::Relaxed);
        let _ = tell.send(());
    });
    if blocks {
        driver::block_on(ended);
    }
}
