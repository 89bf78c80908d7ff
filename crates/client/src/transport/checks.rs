//! What a new shared connection asks before its first request, and what all servers of a node have shown.

use std::sync::atomic::AtomicBool;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use lockfence_quorum::{Failure, FailureKind};
use redis::{FromRedisValue as _, Value};

use super::connect::no_connection;
use super::connection::Connection;
use super::identity::Identity;
use super::request::{Limit, Request};
use super::wire::{Answer, bytes, failure, field};

#[derive(Clone, Debug, Default)]
pub(crate) struct Checks {
    /// For the nodes of a quorum: no other node leads to this server.
    pub(super) identity: Option<Identity>,
    /// The server is a primary.
    pub(super) is_primary: bool,
    /// For a plain address: whether it leads to a cluster. A server that has all of a client's slots never redirects.
    pub(super) is_cluster: Option<Arc<OnceLock<bool>>>,
    /// Set by the first `NOPERM` for a confirmation, after which no deferred result could be confirmed.
    pub(super) is_confirm_forbidden: Arc<AtomicBool>,
}

impl Checks {
    /// Returns the connection if it was opened and passes. `greets` allows `HELLO`.
    pub(super) async fn pass(
        &self,
        opened: Result<Arc<Connection>, Failure>,
        within: Duration,
        greets: bool,
    ) -> Result<Arc<Connection>, Failure> {
        let checked = async { self.check(opened?, within, greets).await }.await;
        if let (Err(Failure { kind: FailureKind::NotSent, .. }), Some(identity)) = (&checked, &self.identity)
        {
            identity.unreachable();
        }
        checked
    }

    async fn check(
        &self,
        connection: Arc<Connection>,
        within: Duration,
        greets: bool,
    ) -> Result<Arc<Connection>, Failure> {
        if self.is_primary {
            check_primary(ask(&connection, &["ROLE"], within).await?)?;
        }
        if let Some(identity) = &self.identity {
            // There is no `run_id` if the user may not run INFO.
            let info = String::from_redis_value(ask(&connection, &["INFO", "server"], within).await?)
                .unwrap_or_default();
            identity.check(info.lines().find_map(|line| line.strip_prefix("run_id:")).map(str::to_owned))?;
        }
        if let Some(is_cluster) = self.is_cluster.as_ref().filter(|known| greets && known.get().is_none()) {
            // `HELLO` needs no permission, and changes nothing without an argument.
            let hello = ask(&connection, &["HELLO"], within).await?;
            is_cluster.get_or_init(|| field(&hello, "mode").and_then(bytes) == Some(b"cluster"));
        }
        Ok(connection)
    }
}

/// A failure is `NotSent`, because the caller's request has not been sent yet.
async fn ask(connection: &Arc<Connection>, words: &[&str], within: Duration) -> Answer {
    let (request, limit) = (Request::plain(words, within), Limit::strict(within));
    match connection.send(&request, limit, false).await {
        Some(Err(failure)) if !limit.has_expired() => Err(Failure { kind: FailureKind::NotSent, ..failure }),
        Some(Ok(reply)) => Ok(reply),
        _ => Err(no_connection(within)),
    }
}

fn check_primary(role: Value) -> Result<(), Failure> {
    match role {
        Value::Array(role) if role.first().and_then(bytes) == Some(b"master") => Ok(()),
        // `ROLE` is denied, so assume a primary. A replica would reject the first write anyway.
        Value::ServerError(error) if matches!(error.code(), "NOPERM" | "NOAUTH") => Ok(()),
        Value::ServerError(error) => Err(Failure { kind: FailureKind::NotSent, ..failure(&error) }),
        _ => Err(Failure::new(FailureKind::NotSent, "not a primary")),
    }
}
