//! Lets the release of a dropped lock finish before the program ends. The library's thread does not keep a process alive.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use futures_util::future::join_all;

use super::client_state::ClientState;
use super::lock::Lock;
use crate::driver::{self, Turn};

/// How long the end of a runtime waits for a release. It may have to connect first, perhaps to a distant server.
const AT_EXIT_WITHIN: Duration = Duration::from_secs(3);

/// Makes the end of the runtime that acquired `lock` wait for its release, as the end of `main` then does. If that runtime has
/// ended already, this waits.
pub(super) fn await_release(lock: &Arc<Lock>) {
    let Some(runtime) = lock.runtime.as_ref().filter(|_| !lock.keeper.is_inherited()) else { return };
    let pending = BlocksIfDropped(Some(lock.clone()));
    runtime.spawn(async move {
        let mut pending = pending;
        if let Some(lock) = &pending.0 {
            lock.client.releases.wait(&lock.request.lock, None, AT_EXIT_WITHIN).await;
        }
        pending.0 = None;
    });
}

/// A runtime drops its tasks when it ends.
struct BlocksIfDropped(Option<Arc<Lock>>);

impl Drop for BlocksIfDropped {
    fn drop(&mut self) {
        if let Some(lock) = &self.0 {
            block_for_releases(&lock.client, [&lock.request.lock], AT_EXIT_WITHIN);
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
