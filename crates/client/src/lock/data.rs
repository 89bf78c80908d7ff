//! The server with the data.

use std::sync::atomic::AtomicBool;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use redis::Value;

use crate::error::{ConfigError, Error};
use crate::quorum::Failure;
use crate::transport::server::{Server, Target, Topology};
use crate::transport::wire::{Answer, line};

/// The server with the data, as [`Held::fence`](crate::Held::fence) takes it: a `&redis::Client`, or a `&Lockfence` of one
/// node, which may be a primary behind sentinels or a cluster. It needs the module, or Redis 6.2 and scripts.
///
/// Clones share their connection. Each conversion from a `&redis::Client` opens a new one.
#[derive(Clone, Debug)]
pub struct DataServer {
    pub(crate) state: Result<Arc<DataState>, ConfigError>,
    pub(crate) expiry: Option<Duration>,
}

impl DataServer {
    /// Lets a fence expire this long after the last call of `fence`, instead of staying forever. Choose a time that is longer
    /// than the work: an expired fence rejects all writes.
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
        Self { state: Ok(DataState::new(Server::new(target))), expiry: None }
    }
}

/// The connections for data, and what they have shown about the server.
#[derive(Debug)]
pub(crate) struct DataState {
    pub(super) server: Server,
    pub(super) lacks_module: AtomicBool,
    pub(super) has_script: AtomicBool,
    /// Whether it is a proxy, which may shard by key.
    pub(super) is_proxy: OnceLock<bool>,
}

impl DataState {
    pub(super) fn new(server: Server) -> Arc<Self> {
        Arc::new(Self {
            server,
            lacks_module: false.into(),
            has_script: false.into(),
            is_proxy: OnceLock::new(),
        })
    }

    /// What the answer to a fenced command means for the program.
    pub(super) fn result(&self, answer: Answer) -> Result<Value, Error> {
        match answer {
            Ok(Value::ServerError(error)) if error.code() == "FENCED" => {
                Err(Error::Fenced(error.details().unwrap_or_default().to_owned()))
            }
            Ok(Value::ServerError(error)) => Err(Error::Refused(line(&error))),
            Ok(value) => Ok(value),
            Err(failure) if failure.kind.may_have_happened() => Err(unconfirmed(&failure.text)),
            Err(failure) => Err(self.not_carried_out(&failure)),
        }
    }

    pub(super) fn not_carried_out(&self, failure: &Failure) -> Error {
        Error::Refused(format!("{}: {}", self.server.name(), failure.text))
    }
}

pub(super) fn unconfirmed(why: &str) -> Error {
    Error::Indeterminate(format!("{why}; it may or may not have run"))
}
