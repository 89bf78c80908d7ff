//! The server with the data.

use std::sync::Arc;
use std::time::Duration;

use lockfence_quorum::Failure;
use redis::Value;

use crate::cause::Cause;
use crate::error::{ConfigError, Error};
use crate::transport::node::{Node, Target, Topology};
use crate::transport::wire::{self, Answer, line};

/// A reusable connection to the server that stores your data, for [`Held::fence`](crate::Held::fence).
///
/// Create one with `DataServer::from(&redis_client)` and use it for all locks. It connects on first use, and clones share the
/// connection. For data behind Sentinel or in a cluster, convert a `&Lockfence` built with that address instead.
///
/// The server needs either the lockfence module, or Redis 6.2 or later with Lua scripting.
#[derive(Clone, Debug)]
pub struct DataServer {
    pub(crate) node: Result<Arc<Node>, ConfigError>,
    pub(crate) expiry: Option<Duration>,
}

impl DataServer {
    /// Sets the TTL of the fence keys, which record each lock's newest token on this server. By default, they never expire. Each
    /// call to [`Held::fence`](crate::Held::fence) restarts its key's TTL.
    ///
    /// Choose a time that is longer than your work, because fenced commands fail once their fence has expired.
    #[must_use]
    pub fn fence_expiry(self, expiry: Duration) -> Self {
        Self { expiry: Some(expiry), ..self }
    }
}

impl From<&Self> for DataServer {
    fn from(data: &Self) -> Self {
        data.clone()
    }
}

impl From<&redis::Client> for DataServer {
    fn from(client: &redis::Client) -> Self {
        let info = client.get_connection_info().clone();
        let target = Target { name: info.addr().to_string(), topology: Topology::Single(info.into()) };
        Self { node: Ok(Node::new(target, None).into()), expiry: None }
    }
}

impl Node {
    /// What the answer to a fenced command means for the program.
    pub(super) fn result(&self, answer: Answer) -> Result<Value, Error> {
        match answer {
            Ok(Value::ServerError(error)) if error.code() == "FENCED" => {
                Err(Error::Fenced(error.details().unwrap_or_default().to_owned()))
            }
            Ok(Value::ServerError(error)) => {
                let failure = Failure { text: line(&error), ..wire::failure(&error) };
                Err(if failure.kind.may_have_happened() {
                    unconfirmed(failure)
                } else {
                    Error::Refused(failure.into())
                })
            }
            Ok(value) => Ok(value),
            Err(failure) if failure.kind.may_have_happened() => Err(unconfirmed(failure)),
            Err(failure) => Err(self.not_carried_out(failure)),
        }
    }

    pub(super) fn not_carried_out(&self, failure: Failure) -> Error {
        Error::Refused(failure.prefixed(self.name()).into())
    }
}

/// The error of a command that may have run, and so must not be repeated blindly.
pub(super) fn unconfirmed(failure: Failure) -> Error {
    let text = format!("{}; it may or may not have run", failure.text);
    Error::Indeterminate(Cause { text, kinds: failure.causes, is_retryable: false })
}
