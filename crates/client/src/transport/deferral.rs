//! Decides when to send a request with `DEFER`.
//!
//! With `lockfence.replica-wait-ms`, each reply blocks its connection for a round trip to the replicas. Under load, requests are
//! therefore deferred: the server replies at once with a receipt, which [`super::receipts`] then confirms. Without that setting
//! the receipt is null, and nothing needs to be confirmed.

use std::collections::HashMap;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::sync::{Arc, Weak};
use std::time::Duration;

use redis::{Arg, Cmd, Value};
use tokio::time::Instant;

use super::request::Role;
use super::wire::{Answer, bytes, not_understood};
use crate::mutex::Mutex;

/// Up to this many concurrent requests are sent without `DEFER`. Its extra round trip to confirm pays off only with more.
pub(super) const HELD_MAX: usize = 8;
/// How long nothing is deferred after a null receipt. `lockfence.replica-wait-ms` can be turned on at any time.
const PLAIN_FOR: Duration = Duration::from_secs(5);

/// What all connections of a client to one node have in common, whether they are for locks or for data.
#[derive(Debug, Default)]
pub(crate) struct Traffic {
    /// By the address of the server.
    servers: Mutex<HashMap<String, Weak<Deferral>>>,
    /// Set by the first `NOPERM` for a confirmation, after which no deferred result could be confirmed.
    is_confirm_forbidden: AtomicBool,
}

impl Traffic {
    pub(super) fn deferral_at(self: &Arc<Self>, address: String) -> Arc<Deferral> {
        let mut servers = self.servers.lock();
        servers.retain(|_, deferral| deferral.strong_count() > 0);
        let new = || Arc::new(Deferral { traffic: self.clone(), ..Deferral::default() });
        let deferral = servers.get(&address).and_then(Weak::upgrade).unwrap_or_else(new);
        servers.insert(address, Arc::downgrade(&deferral));
        deferral
    }
}

/// Whether requests to one server are deferred.
#[derive(Debug, Default)]
pub(super) struct Deferral {
    traffic: Arc<Traffic>,
    /// The requests whose callers wait.
    open: AtomicUsize,
    null_receipt_at: Mutex<Option<Instant>>,
}

/// Counts as one open request until it is dropped.
pub(super) struct Counted<'d> {
    deferral: &'d Deferral,
    pub(super) is_among_many: bool,
}

impl Drop for Counted<'_> {
    fn drop(&mut self) {
        self.deferral.open.fetch_sub(1, Ordering::Relaxed);
    }
}

impl Deferral {
    pub(super) fn count(&self) -> Counted<'_> {
        Counted { deferral: self, is_among_many: self.open.fetch_add(1, Ordering::Relaxed) >= HELD_MAX }
    }

    pub(super) fn defers(&self, role: &Role, is_among_many: bool) -> bool {
        // The ACL may allow `FENCE.CHECK` only on locks, so a fence's write needs a lock on this server for its confirmation.
        let can_be_confirmed = !matches!(role, Role::Fenced { lock: None });
        is_among_many
            && role.can_be_deferred()
            && can_be_confirmed
            && !self.traffic.is_confirm_forbidden.load(Ordering::Relaxed)
            && self.null_receipt_at.lock().is_none_or(|at| at.elapsed() >= PLAIN_FOR)
    }

    /// Takes the server's answer to a request.
    pub(super) fn read(&self, role: &Role, was_deferred: bool, answer: Answer) -> Read {
        match (answer, role) {
            (answer, _) if was_deferred => self.read_deferred(role, answer),
            (Ok(Value::Array(mut replies)), Role::Script { commands }) => {
                let receipt = replies.drain(replies.len().min(*commands)..).next();
                Read::with_receipt(Value::Array(replies), receipt.as_ref())
            }
            (Ok(Value::ServerError(error)), Role::Confirm) if error.code() == "NOPERM" => {
                self.traffic.is_confirm_forbidden.store(true, Ordering::Relaxed);
                Read::Final(Ok(Value::ServerError(error)))
            }
            (answer, _) => Read::Final(answer),
        }
    }

    fn read_deferred(&self, role: &Role, answer: Answer) -> Read {
        match answer {
            Ok(Value::Array(mut pair)) if pair.len() == 2 => match (pair.pop(), pair.pop()) {
                (Some(reply), Some(Value::Nil)) => {
                    *self.null_receipt_at.lock() = Some(Instant::now());
                    Read::Final(Ok(reply))
                }
                (Some(reply), Some(Value::BulkString(receipt))) => Read::Unconfirmed { reply, receipt },
                _ => Read::Final(Err(not_understood(&Value::Array(pair)))),
            },
            Ok(Value::ServerError(_)) | Err(_) => Read::Final(answer),
            // Only a `LOCK` command that was refused may reply without a receipt.
            Ok(other) if matches!(role, Role::Fenced { .. }) => Read::Final(Err(not_understood(&other))),
            Ok(_) => Read::Final(answer),
        }
    }
}

/// A reply, classified by whether it still needs confirmation.
#[derive(Debug)]
pub(super) enum Read {
    Final(Answer),
    /// The caller must not get this reply before the receipt is confirmed.
    Unconfirmed {
        reply: Value,
        receipt: Vec<u8>,
    },
}

impl Read {
    /// The answer for a caller that expects no receipt.
    pub(super) fn without_receipt(self) -> Answer {
        match self {
            Self::Final(answer) => answer,
            Self::Unconfirmed { reply, .. } => Err(not_understood(&reply)),
        }
    }

    fn with_receipt(reply: Value, receipt: Option<&Value>) -> Self {
        match receipt.and_then(bytes) {
            Some(receipt) => Self::Unconfirmed { reply, receipt: receipt.to_vec() },
            None => Self::Final(Ok(reply)),
        }
    }
}

/// `cmd` with `DEFER`: as the last word of a `LOCK` command, and after the token of a `FENCE` command.
pub(super) fn deferred(role: &Role, cmd: &Cmd) -> Cmd {
    const TOKEN_INDEX: usize = 2;
    if !matches!(role, Role::Fenced { .. }) {
        return cmd.clone().arg("DEFER").take();
    }
    let mut deferred = Cmd::new();
    for (index, word) in cmd.args_iter().enumerate() {
        match word {
            Arg::Simple(token) if index == TOKEN_INDEX => deferred.arg([token, b":DEFER"].concat()),
            Arg::Simple(word) => deferred.arg(word),
            // Unreachable in practice: `guard::append` has already replaced any cursor argument with a number.
            _ => &mut deferred,
        };
    }
    deferred
}

#[cfg(test)]
mod tests {
    use super::*;
    use lockfence_quorum::{Command, OwnerId};

    fn role(name: &str) -> Role {
        let (owner, min_token) = (OwnerId(1), None);
        match name {
            "acquire" | "poll" => {
                Role::of(Command::Acquire { owner, min_token, wait_ms: None, waited_ms: None })
            }
            "wait" => Role::of(Command::Acquire { owner, min_token, wait_ms: Some(1), waited_ms: None }),
            "extend" => Role::of(Command::Extend { owner, min_token }),
            "release" => Role::of(Command::Release { owner }),
            "probe" => Role::of(Command::Check { token: 1 }),
            "write" | "check" => Role::Fenced { lock: Some(b"lock".as_slice().into()) },
            _ => panic!("{name}"),
        }
    }

    fn get_null_receipt(deferral: &Deferral) {
        let read = deferral.read(&Role::Renewal, true, Ok(Value::Array(vec![Value::Nil, Value::Int(1)])));
        assert!(matches!(read, Read::Final(Ok(Value::Int(1)))), "{read:?}");
    }

    #[test]
    fn requests_are_deferred_as_the_shared_table_says() {
        let path = concat!(env!("CARGO_MANIFEST_DIR"), "/../../clients/conformance/shared/decisions.json");
        let table: serde_json::Value = serde_json::from_slice(&std::fs::read(path).unwrap()).unwrap();
        for case in table["deferral"]["requests"].as_array().unwrap() {
            let deferral = Deferral::default();
            if case["null_receipt"] == true {
                get_null_receipt(&deferral);
            }
            let _earlier: Vec<_> = (0..case["open"].as_u64().unwrap()).map(|_| deferral.count()).collect();
            let role = role(case["request"].as_str().unwrap());
            assert_eq!(
                deferral.defers(&role, deferral.count().is_among_many),
                case["defers"],
                "{}",
                case["name"]
            );
        }
    }

    #[test]
    fn a_null_receipt_ends_the_deferring_only_for_a_while_and_on_its_server() {
        let traffic = Arc::<Traffic>::default();
        let [locks, data, other] =
            ["a:1", "a:1", "b:1"].map(|address| traffic.deferral_at(address.to_owned()));
        get_null_receipt(&locks);
        assert!(!data.defers(&role("write"), true));
        assert!(other.defers(&role("write"), true));
        *locks.null_receipt_at.lock() = Some(Instant::now() - PLAIN_FOR);
        assert!(data.defers(&role("write"), true));
    }

    #[test]
    fn a_write_without_a_lock_on_its_server_is_not_deferred() {
        assert!(!Deferral::default().defers(&Role::Fenced { lock: None }, true));
    }

    #[test]
    fn a_user_who_may_not_confirm_stops_deferring() {
        let deferral = Deferral::default();
        deferral.read(&Role::Confirm, false, Ok(redis::parse_redis_value(b"-NOPERM no\r\n").unwrap()));
        assert!(!deferral.defers(&role("extend"), true));
    }
}
