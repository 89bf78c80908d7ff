//! Runs a [`Release`] in the background.

use std::sync::Arc;

use futures_util::stream::FuturesUnordered;
use futures_util::{FutureExt as _, StreamExt as _};
use lockfence_core::clock::Instant;
use tokio::sync::oneshot;

use super::client_state::Busy;
use super::link::Link;
use crate::clock;
use crate::quorum::{Effect, NodeId, OwnerId, Release, Released};

/// Ends the owner's leases at `nodes`: now, or at `stays_until` if that is later.
pub(super) fn start(
    link: &Arc<Link>,
    owner: OwnerId,
    nodes: &[NodeId],
    stays_until: Option<Instant>,
    mut tell: Option<oneshot::Sender<Released>>,
) {
    let mut release = Release::start(link.settings, owner, nodes, clock::mono());
    let (link, mut busy) = (link.clone(), Some(Busy::new(&link.client)));
    let mut task = Box::pin(async move {
        let link = &link;
        let (mut replies, mut permit) = (FuturesUnordered::new(), None);
        loop {
            while let Some(Effect::Send { id, node, .. }) = release.effect() {
                replies.push(async move { (id, link.end_lease(node, owner, stays_until).await) });
            }
            if let Some(released) = release.outcome()
                && let Some(tell) = tell.take()
            {
                // The program may have dropped the future that waits for this.
                let _ = tell.send(released);
            }
            if release.is_settled() {
                drop(busy.take());
            }
            let Some(deadline) = release.deadline() else { return };
            if release.is_retrying() && permit.is_none() {
                let Some(granted) = link.client.permit_to_retry(release.is_majority_free()) else { return };
                permit = Some(granted);
            }
            tokio::select! {
                biased;
                Some((id, reply)) = replies.next() => release.on_reply(clock::mono(), id, &reply),
                () = clock::sleep_until(Some(deadline)) => release.on_time(clock::mono()),
            }
        }
    });
    // This queues the requests on the shared connections now: after their ACQUIRE, and before any later request.
    if (&mut task).now_or_never().is_none() {
        tokio::spawn(task);
    }
}
