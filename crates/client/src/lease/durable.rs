//! Leases that the primary's replicas or its disk must acknowledge.
//!
//! The client sends EXTEND, then WAIT or WAITAOF on the same connection: they report on the writes of their connection.
//! Replicas and the AOF get all writes in order, so a replica that has the EXTEND also has the grant before it.
//!
//! Renewals must be acknowledged as well: on a replica that missed one the lease expires earlier.

use std::time::Duration;

use lockfence_quorum::{Command, Failure, FailureKind, Reply};
use redis::{Cmd, Value};

use crate::error::Error;
use crate::transport::wire::{self, Answer, command_of};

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

impl Durability {
    pub(crate) const fn is_asked(self) -> bool {
        self.replicas > 0 || self.disk
    }

    /// How long each of them may take. Renewals must keep up with the lease, so it is a sixth of the ttl at most.
    pub(super) fn within(self, ttl: Duration) -> Duration {
        self.timeout.unwrap_or(WITHIN).min(ttl / 6)
    }

    /// The commands that follow the EXTEND.
    pub(super) fn waits(self, within: Duration) -> impl Iterator<Item = Cmd> {
        let ms = within.as_millis().max(1).to_string();
        let replicas = (self.replicas > 0).then(|| command_of(["WAIT", &self.replicas.to_string(), &ms]));
        let disk = self.disk.then(|| command_of(["WAITAOF", "1", "0", &ms]));
        replicas.into_iter().chain(disk)
    }

    /// Parses the replies to `extend` and its `WAIT` or `WAITAOF`. Fails if the required acknowledgements are missing.
    pub(super) fn reply(self, extend: Command, answer: Answer) -> Result<Reply, Error> {
        let Ok(Value::Array(answers)) = answer else { return Ok(wire::reply(extend, answer)) };
        let mut answers = answers.into_iter();
        let mut next = || answers.next().unwrap_or(Value::Nil);
        let reply = wire::reply(extend, Ok(next()));
        if reply != Reply::Done(true) {
            return Ok(reply);
        }
        let acknowledged = match (self.replicas > 0).then(&mut next) {
            None => 0,
            Some(Value::Int(count)) => u64::try_from(count).unwrap_or(0),
            Some(other) => return Ok(Reply::Failed(cannot("WAIT", other))),
        };
        let on_disk = match self.disk.then(next) {
            None => None,
            Some(Value::Array(counts)) => Some(matches!(counts.first(), Some(Value::Int(1)))),
            Some(other) => return Ok(Reply::Failed(cannot("WAITAOF", other))),
        };
        let wanted = u64::from(self.replicas);
        let is_enough = acknowledged >= wanted && on_disk != Some(false);
        if is_enough { Ok(reply) } else { Err(Error::NotDurable { acknowledged, wanted, on_disk }) }
    }
}

/// The failure for a rejected `WAIT` or `WAITAOF`: the server is too old, has no AOF, or denies the command to this user.
fn cannot(what: &str, answer: Value) -> Failure {
    let failure = match answer {
        // This failure is temporary: the server became a replica during the wait.
        Value::ServerError(error) if error.code() == "UNBLOCKED" => return wire::failure(&error),
        Value::ServerError(error) => Failure { text: wire::line(&error), ..wire::failure(&error) },
        other => wire::not_understood(&other),
    };
    let hint = if failure.text.contains("unknown command") { " (needs Redis 7.2 or Valkey 7.2)" } else { "" };
    Failure { kind: FailureKind::Fatal, text: format!("{what}: {}{hint}", failure.text), ..failure }
}
