//! Finds out before the work begins whether the servers will keep a lock for `hold_at_least`.
//!
//! The release would be too late: the job has run by then, and a dropped guard cannot return an error.

use std::sync::Arc;

use futures_util::StreamExt as _;
use futures_util::stream::FuturesUnordered;
use lockfence_quorum::{Command, NodeId, OwnerId, Reply};

use super::acquisition::Acquisition;
use super::held::Held;
use crate::clock;
use crate::error::{Error, NodeError};
use crate::transport::request::Role;
use crate::transport::wire::{self, LockRequest};

/// Returns the lock, or releases it if too many nodes refuse its minimum hold time for a majority to keep it.
pub(super) async fn check(held: Held) -> Result<Held, Error> {
    let acquisition = &held.acquisition;
    let hold_ms = clock::micros(acquisition.options.hold_at_least).div_ceil(1000);
    // The grant shows that the servers allow one TTL.
    if hold_ms <= acquisition.request.ttl_ms {
        return Ok(held);
    }
    // Spawned, because a request's future is large and not `Sync`.
    let asking = tokio::spawn(ask_all(acquisition.clone(), hold_ms));
    let Ok(Err(refusals)) = asking.await else { return Ok(held) };
    held.release_now().await;
    Err(Error::RefusedByNodes(refusals))
}

/// A node that does not answer has not refused, so an outage costs no lock.
async fn ask_all(acquisition: Arc<Acquisition>, hold_ms: u64) -> Result<(), Vec<NodeError>> {
    let (nodes, majority) = (acquisition.settings.nodes, acquisition.settings.majority());
    let mut answers: FuturesUnordered<_> =
        acquisition.order.iter().map(|node| refusal(&acquisition, *node, hold_ms)).collect();
    let (mut refusals, mut accepted) = (Vec::new(), 0);
    while let Some(answer) = answers.next().await {
        match answer {
            Some(refusal) => refusals.push(refusal),
            None => accepted += 1,
        }
        if nodes - refusals.len() < majority {
            return Err(refusals);
        }
        if accepted >= majority {
            break;
        }
    }
    Ok(())
}

/// Extends the lease of an owner that has none. The server checks the time, and changes nothing.
async fn refusal(acquisition: &Acquisition, node: NodeId, hold_ms: u64) -> Option<NodeError> {
    let request = LockRequest { ttl_ms: hold_ms, ..acquisition.request.clone() };
    let extend = Command::Extend { owner: OwnerId(clock::bits()), min_token: None };
    match wire::reply(extend, acquisition.send(node, Role::Other, request.command(extend)).await) {
        Reply::Failed(failure) if failure.kind.is_final() => Some(NodeError::new(
            acquisition.server(node).name(),
            failure.prefixed("the lock cannot stay for its minimum hold time"),
        )),
        _ => None,
    }
}
