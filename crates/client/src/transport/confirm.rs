//! Sends a request so that its answer counts only once the replicas have the change.

use std::sync::Arc;
use std::time::Duration;

use lockfence_quorum::Failure;
use redis::Value;

use super::connection::Connection;
use super::deferral::Read;
use super::receipts::{Route, in_doubt};
use super::request::{Request, deferred, no_answer};
use super::server::Server;
use super::wire::Answer;
use crate::driver::{self, timeout};
use crate::logging;

/// Sends `request` for `key` on its shared connection. If the server replies before replicating, with a receipt, this waits
/// until the replicas have confirmed the change.
pub(super) async fn send(server: &Arc<Server>, request: &Request, key: &[u8]) -> Answer {
    let counted = server.deferral.count();
    let defers = server.deferral.defers(&request.role, counted.is_among_others);
    let (connection, answer) = server.exchange(request, defers).await?;
    match server.deferral.read(&request.role, defers, answer) {
        // In a box, so that the futures of all other requests stay small.
        Read::Unconfirmed { reply, receipt } => {
            Box::pin(confirm(server, &connection, receipt, request, key)).await.map(|()| reply)
        }
        Read::Final(answer) => answer,
    }
}

/// Waits until the replicas have the change made by `request`, whose reply on `connection` carried `receipt`.
async fn confirm(
    server: &Arc<Server>,
    connection: &Connection,
    receipt: Vec<u8>,
    request: &Request,
    key: &[u8],
) -> Result<(), Failure> {
    let lock = request.held_lock().filter(|lock| *lock != key).map(Arc::from);
    let route = Route { key: key.to_vec(), lock, asking: request.asking, within: request.patience() };
    let (issuer, is_for_data) = (server.clone(), request.is_for_data);
    let confirmed =
        server.line(is_for_data).receipts.confirm(receipt, route, move |confirm| {
            let (server, confirm) = (issuer.clone(), Request { is_for_data, ..confirm });
            async move {
                server.deferral.read(&confirm.role, false, server.send(&confirm).await).without_receipt()
            }
        });
    let unanswered = || Err(in_doubt(no_answer(request.patience())));
    tokio::select! {
        biased;
        confirmed = confirmed => confirmed.unwrap_or_else(|_| unanswered()),
        () = connection.reaches(request.confirmation_limit()) => unanswered(),
    }
}

/// Sends a renewal of the lock `key`, followed by commands that wait until replicas or the disk have it.
pub(super) async fn send_durable(server: &Arc<Server>, request: &Request, key: &[u8]) -> Answer {
    let (answer, within) = (server.commits.add(request.clone()), request.patience());
    // Spawned, because the flush also sends other callers' writes and must continue if this caller is cancelled.
    driver::spawn(logging::inherit(flush(server.clone(), within)));
    let answer = timeout(within, answer).await;
    let mut answer = answer.and_then(Result::ok).unwrap_or_else(|| Err(no_answer(within)))?;
    // Only a deferred renewal has an array as its reply.
    if let Value::Array(answers) = &mut answer
        && let Some(renewed @ Value::Array(_)) = answers.first_mut()
    {
        *renewed = match server.deferral.read(&request.role, true, Ok(renewed.clone())) {
            Read::Unconfirmed { reply, receipt } => {
                let connection = server.connected(request).await.map_err(in_doubt)?;
                Box::pin(confirm(server, &connection, receipt, request, key)).await.map(|()| reply)?
            }
            Read::Final(answer) => answer?,
        };
    }
    Ok(answer)
}

/// Sends the next group commit. Several renewals in it use `DEFER`.
async fn flush(server: Arc<Server>, within: Duration) {
    let server = &server;
    let send = |mut group: Request, renewals: usize| async move {
        if server.deferral.defers(&group.role, renewals > 1) {
            for renewal in group.cmds.iter_mut().take(renewals) {
                *renewal = deferred(&group.role, renewal);
            }
        }
        server.send_blocking(&group, within).await
    };
    server.commits.flush(send).await;
}
