//! When a lock's task makes an attempt, and when it makes another.

use std::time::Duration;

use super::task::{Task, abandoned};
use crate::clock;
use crate::error::{Error, NodeError};
use crate::options::Wait;
use crate::quorum::{Grant, WaitLimit};
use crate::transport::lookup;

/// The pause before retrying when an outage prevented a grant from being confirmed.
pub(super) const OUTAGE_PAUSE: Duration = Duration::from_millis(100);

/// Gets a grant that replicas and disk have acknowledged, if they must.
pub(super) async fn acquire(task: &mut Task, limit: WaitLimit) -> Result<Grant, Error> {
    loop {
        let grant = attempt_in_turn(task, limit).await?;
        let Err(error) = task.acknowledged(grant.owner).await else { return Ok(grant) };
        let is_outage = matches!(error, Error::Lost(_) | Error::Indeterminate(_) | Error::NoQuorum(_));
        if !is_outage || limit.left_us(clock::mono()) == 0 {
            return Err(error);
        }
        task.acquisition.note_wait(limit, Some(&error));
        tokio::time::sleep(OUTAGE_PAUSE).await;
    }
}

/// Makes a non-blocking attempt, and repeats it while DNS is slow, unless the application set a node timeout or a zero wait.
async fn try_once(task: &mut Task) -> Result<Grant, Error> {
    let is_patient =
        task.acquisition.client.config.node_timeout.is_none() && task.acquisition.options.wait == Wait::No;
    let until = clock::after(lookup::PATIENCE);
    loop {
        match task.attempt(WaitLimit::None).await {
            Err(Error::NoQuorum(nodes))
                if is_patient && nodes.iter().any(NodeError::is_slow_lookup) && clock::mono() < until => {}
            result => return result,
        }
    }
}

/// Waits behind this client's other waiters for the lock, and then at the nodes.
async fn attempt_in_turn(task: &mut Task, limit: WaitLimit) -> Result<Grant, Error> {
    if limit == WaitLimit::None {
        return try_once(task).await;
    }
    let acquisition = task.acquisition.clone();
    let (mut waiter, turn) = acquisition.client.queues.join(&acquisition.request.lock, limit);
    let is_first = tokio::select! {
        biased;
        () = task.tell.closed() => return Err(abandoned()),
        _ = turn => true,
        () = clock::sleep_until(limit.ends_at()) => false,
    };
    let left_us = limit.left_us(clock::mono());
    if is_first && left_us > 0 {
        let is_too_short_to_blame_nodes = left_us < acquisition.settings.node_timeout_us / 4;
        match task.attempt(limit).await {
            Err(Error::Indeterminate(_) | Error::NoQuorum(_)) if is_too_short_to_blame_nodes => {}
            // A queued request is not told why a free lock is withheld, as in a quarantine. The attempt below finds out.
            Err(Error::TimedOut { by: None }) if !task.tell.is_closed() => {}
            result => {
                waiter.is_served = result.is_ok();
                return result;
            }
        }
    }
    drop(waiter);
    // The wait has timed out. One try tells who has the lock, or that the nodes are down.
    task.attempt(WaitLimit::None).await.map_err(|error| match error {
        Error::Held { by, .. } => Error::TimedOut { by },
        error => error,
    })
}
