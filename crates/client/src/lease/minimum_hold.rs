//! Checks before the work that the servers allow its `hold_at_least`.

use std::sync::Arc;

use futures_util::StreamExt as _;
use futures_util::stream::FuturesUnordered;
use lockfence_quorum::{Command, NodeId, OwnerId, Reply};

use super::holding::Holding;
use super::lock::Lock;
use crate::error::{Error, NodeError};
use crate::transport::request::Role;
use crate::transport::wire::{self, LockRequest};
use crate::{clock, driver, logging};

/// Returns the lock, or releases it if too many nodes refuse its minimum hold time for a majority to keep it.
///
/// The release would be too late to find that out: the job has run by then, and a dropped guard cannot return an error.
pub(super) async fn check(mut holding: Holding) -> Result<Holding, Error> {
    let hold_ms = clock::micros(holding.lock.options.hold_at_least).div_ceil(1000);
    // The grant shows that the servers allow one TTL.
    if hold_ms <= holding.lock.request.ttl_ms {
        return Ok(holding);
    }
    // In a task, because a request's future is large and not `Sync`.
    let asking = driver::call(logging::inherit(ask_all(holding.lock.clone(), hold_ms)));
    let Some(Err(refusals)) = asking.await else { return Ok(holding) };
    holding.release().await;
    Err(Error::RefusedByNodes(refusals))
}

/// A node that does not answer has not refused, so an outage costs no lock.
async fn ask_all(lock: Arc<Lock>, hold_ms: u64) -> Result<(), Vec<NodeError>> {
    let (nodes, majority) = (lock.settings.nodes, lock.settings.majority());
    let mut answers: FuturesUnordered<_> =
        lock.order.iter().map(|node| refusal(&lock, *node, hold_ms)).collect();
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
async fn refusal(lock: &Lock, node: NodeId, hold_ms: u64) -> Option<NodeError> {
    let request = LockRequest { ttl_ms: hold_ms, ..lock.request.clone() };
    let extend = Command::Extend { owner: OwnerId(clock::bits()), min_token: None };
    match wire::reply(extend, lock.send(node, Role::Other, request.command(extend)).await) {
        Reply::Failed(failure) if failure.kind.is_final() => Some(NodeError::new(
            lock.node(node).name(),
            failure.prefixed("the lock cannot stay for its minimum hold time"),
        )),
        _ => None,
    }
}
