//! Marks a lease that stays only for its minimum hold time, so that an operator does not take its holder for a crashed one.

use std::sync::Arc;

use futures_util::StreamExt as _;
use futures_util::future::join_all;
use futures_util::stream::FuturesUnordered;
use lockfence_core::clock::Instant;
use lockfence_quorum::{NodeId, OwnerId, Released};

use super::acquisition::Acquisition;
use super::group::Group;
use crate::clock;
use crate::transport::request::{Kind, Request, Role};

const PREFIX: &[u8] = b"finished:";

impl Group {
    /// Releases all locks like [`Self::release`]. If they stay for [`hold_at_least`](crate::Options::hold_at_least), their
    /// holder's name gets the prefix `finished:`.
    ///
    /// Use this if the process is about to exit. The name stays as it is if the module is older than 2.0.0, or if the release
    /// is not confirmed.
    pub async fn release_as_finished(self) -> Released {
        let staying = Vec::from_iter(
            self.locks
                .iter()
                .filter_map(|held| Some((held.acquisition.clone(), held.owner, held.lease.stays_until()?))),
        );
        // The minimum hold does not depend on the second request.
        let released = self.release().await;
        if released == Released::Ended {
            join_all(staying.iter().map(|(acquisition, owner, until)| rename(acquisition, *owner, *until)))
                .await;
        }
        released
    }
}

/// Returns when a majority of the nodes has answered or failed.
async fn rename(acquisition: &Arc<Acquisition>, owner: OwnerId, stays_until: Instant) {
    let rest_ms = stays_until.left_ms(clock::mono());
    if rest_ms == 0 {
        return;
    }
    let (lock, owner) = (&acquisition.request.lock, acquisition.request.owner(owner));
    let mut cmd = redis::cmd("LOCK.EXTEND");
    cmd.arg((lock, &owner, rest_ms, "OWNER", [PREFIX, &owner].concat()));
    let send = |node: &NodeId| {
        let request =
            Request::new(vec![cmd.clone()], Kind::Plain(acquisition.held_for), acquisition.node_timeout());
        let (acquisition, node, busy) = (acquisition.clone(), *node, acquisition.client.busy.subscribe());
        tokio::spawn(async move {
            let _ = acquisition
                .server(node)
                .send(request.with_role(Role::Other), &acquisition.request.lock)
                .await;
            drop(busy);
        })
    };
    let sent: FuturesUnordered<_> = acquisition.order.iter().map(send).collect();
    sent.take(acquisition.settings.majority()).count().await;
}
