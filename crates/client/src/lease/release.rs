//! Ends an owner's leases, and keeps retrying the nodes that fail.

use std::sync::Arc;

use lockfence_quorum::{Machine as _, NodeId, OwnerId, Release, Released};
use tokio::sync::{oneshot, watch};

use super::commands::Manner;
use super::lock::Lock;
use super::releases::{Of, Pending};
use super::run::Run;
use crate::{clock, driver, logging};

/// A release that is under way from now on, although its task may not have seen it yet.
pub(super) struct Request {
    pending: Pending,
    of: Of,
    pub(super) tell: Option<oneshot::Sender<Released>>,
}

impl Request {
    pub(super) fn new(lock: &Lock, of: Of, tell: Option<oneshot::Sender<Released>>) -> Self {
        Self { pending: lock.client.releases.begin(&lock.request.lock, of), of, tell }
    }
}

/// Ends the leases that an attempt may have left at `nodes`, in the background.
pub(super) fn after_attempt(lock: &Arc<Lock>, owner: OwnerId, nodes: &[NodeId]) {
    drop(start(lock, owner, nodes, Of::Attempt));
}

/// As [`after_attempt`], and returns the outcome.
pub(super) fn start(
    lock: &Arc<Lock>,
    owner: OwnerId,
    nodes: &[NodeId],
    of: Of,
) -> oneshot::Receiver<Released> {
    let (lock, nodes, (tell, released)) = (lock.clone(), nodes.to_vec(), oneshot::channel());
    let (request, busy) = (Request::new(&lock, of, Some(tell)), lock.client.busy());
    driver::spawn(logging::inherit(async move { run(&lock, owner, &nodes, request, busy).await }));
    released
}

/// Ends the leases: now, or at the end of the holder's minimum hold time.
pub(super) async fn run(
    lock: &Arc<Lock>,
    owner: OwnerId,
    nodes: &[NodeId],
    request: Request,
    busy: watch::Receiver<()>,
) {
    let Request { pending, of, mut tell } = request;
    let (client, mut release) = (&lock.client, Release::start(lock.settings, owner, nodes, clock::mono()));
    let stays_until = lock.lease.stays_until().filter(|_| of != Of::Attempt);
    let mut run = Run::new(lock, Manner { stays_until, ..Manner::default() }, after_attempt);
    // The caller's release also waits for the slowest node: if that is the queue node, a lease there would fail the next acquire.
    let is_pending = |it: &Release| it.may_block_others() || (of == Of::Caller && !it.is_settled());
    let mut pending = Some(pending).filter(|_| is_pending(&release));
    let (mut busy, mut permit) = (Some(busy), None);
    while release.deadline().is_some() {
        run.step(&mut release).await;
        if !is_pending(&release) {
            pending.take();
        }
        if let Some(released) = release.outcome()
            && let Some(tell) = tell.take()
        {
            // The application may have dropped the future that waits for this.
            let _ = tell.send(released);
        }
        if release.is_settled() {
            busy.take();
        }
        if release.is_retrying() && release.deadline().is_some() && permit.is_none() {
            let Some(granted) = client.permit_to_retry(release.is_majority_free()) else { return };
            permit = Some(granted);
        }
    }
}
