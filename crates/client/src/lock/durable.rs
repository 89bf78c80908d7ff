//! Leases that the primary's replicas or its disk must acknowledge.
//!
//! The client sends EXTEND, then WAIT or WAITAOF on the same connection: they report on the writes of their connection.
//! Replicas and the AOF get all writes in order, so a replica that has the EXTEND also has the grant before it.
//!
//! Renewals must be acknowledged as well: on a replica that missed one the lease expires earlier.

use std::time::Duration;

use redis::{Cmd, Value};

use crate::error::Error;
use crate::quorum::{Failure, FailureKind, Reply};
use crate::transport::server::Server;
use crate::transport::wire::{self, Answer};

/// How long replicas and the disk may take by default.
const WITHIN: Duration = Duration::from_secs(5);

/// What must acknowledge each lease.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Durability {
    /// This many replicas.
    pub(crate) replicas: u32,
    /// The primary's disk.
    pub(crate) disk: bool,
    /// How long each of them may take, if not the default.
    pub(crate) timeout: Option<Duration>,
}

/// What has acknowledged it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Acknowledged {
    replicas: u64,
    disk: bool,
}

impl Durability {
    pub(crate) const fn is_asked(self) -> bool {
        self.replicas > 0 || self.disk
    }

    /// `None` if the lease is lost.
    fn read(self, answer: Answer) -> Result<Option<Acknowledged>, Failure> {
        let Value::Array(answers) = answer? else { return Err(wire::not_understood(&Value::Nil)) };
        let mut answers = answers.into_iter();
        match answers.next() {
            Some(Value::Int(1)) => {}
            Some(Value::Int(0)) => return Ok(None),
            Some(Value::ServerError(error)) if wire::is_lost(&error) => return Ok(None),
            Some(Value::ServerError(error)) => return Err(wire::failure(&error)),
            other => return Err(wire::not_understood(&other.unwrap_or(Value::Nil))),
        }
        let mut acknowledged = Acknowledged::default();
        if self.replicas > 0 {
            acknowledged.replicas = match answers.next() {
                Some(Value::Int(count)) => u64::try_from(count).unwrap_or(0),
                other => return Err(cannot("WAIT", other)),
            };
        }
        if self.disk {
            acknowledged.disk = match answers.next() {
                Some(Value::Array(counts)) => matches!(counts.first(), Some(Value::Int(1))),
                other => return Err(cannot("WAITAOF", other)),
            };
        }
        Ok(Some(acknowledged))
    }

    /// An error if that is not enough.
    pub(crate) fn check(self, acknowledged: Acknowledged) -> Result<(), Error> {
        if acknowledged.replicas >= u64::from(self.replicas) && (acknowledged.disk || !self.disk) {
            return Ok(());
        }
        Err(Error::NotDurable {
            acknowledged: acknowledged.replicas,
            wanted: u64::from(self.replicas),
            on_disk: self.disk.then_some(acknowledged.disk),
        })
    }
}

/// Asks replicas and the disk to acknowledge leases.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Acks {
    pub(crate) durability: Durability,
    /// How long each may take.
    within: Duration,
    /// How long the primary may take in addition.
    node_timeout: Duration,
}

impl Acks {
    /// `None` if nothing must be acknowledged. Renewals must keep up with the lease, so each takes a sixth of it at most.
    pub(crate) fn new(durability: Durability, ttl: Duration, node_timeout_us: u64) -> Option<Self> {
        let within = durability.timeout.unwrap_or(WITHIN).min(ttl / 6);
        let node_timeout = Duration::from_micros(node_timeout_us);
        durability.is_asked().then_some(Self { durability, within, node_timeout })
    }

    /// Sends `extend`, and returns what acknowledged it; `None` if the lease is lost.
    pub(crate) async fn ask(
        self,
        server: &Server,
        lock: &[u8],
        extend: Cmd,
    ) -> Result<Option<Acknowledged>, Failure> {
        let ms = self.within.as_millis().max(1).to_string();
        let mut cmds = vec![extend];
        if self.durability.replicas > 0 {
            cmds.push(wire::command_of(["WAIT", &self.durability.replicas.to_string(), &ms]));
        }
        if self.durability.disk {
            cmds.push(wire::command_of(["WAITAOF", "1", "0", &ms]));
        }
        let longest = self.node_timeout.saturating_add(self.within).saturating_add(self.within);
        let answer = server.send_durable(cmds, lock, self.node_timeout, longest).await;
        self.durability.read(answer)
    }

    /// Renews the lease. This succeeds only if it is acknowledged.
    pub(crate) async fn renew(self, server: &Server, lock: &[u8], extend: Cmd) -> Reply {
        match self.ask(server, lock, extend).await {
            Ok(None) => Reply::Done(false),
            Ok(Some(acknowledged)) => match self.durability.check(acknowledged) {
                Ok(()) => Reply::Done(true),
                Err(error) => Reply::Failed(Failure::new(FailureKind::Refused, error.to_string())),
            },
            Err(failure) => Reply::Failed(failure),
        }
    }
}

/// The server cannot do that: it is too old, has no append-only file, or does not allow this user.
fn cannot(what: &str, answer: Option<Value>) -> Failure {
    let why = match answer {
        // Not for good: the server became a replica meanwhile.
        Some(Value::ServerError(error)) if error.code() == "UNBLOCKED" => return wire::failure(&error),
        Some(Value::ServerError(error)) => wire::line(&error),
        other => wire::not_understood(&other.unwrap_or(Value::Nil)).text,
    };
    let hint = if why.contains("unknown command") { " (needs Redis 7.2 or Valkey 7.2)" } else { "" };
    Failure::new(FailureKind::Fatal, format!("{what}: {why}{hint}"))
}
