//! Decides when to send a request with `DEFER`.
//!
//! With `lockfence.replica-wait-ms`, each reply blocks its connection for a round trip to the replicas. A request that is not
//! alone is therefore deferred: the server replies at once with a receipt, which [`super::receipts`] then confirms. Without that setting
//! the receipt is null, and nothing needs to be confirmed.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::time::{Duration, Instant};

use redis::Value;

use super::request::Role;
use super::wire::{Answer, bytes, not_understood};
use crate::mutex::Mutex;

/// How long nothing is deferred after a null receipt. `lockfence.replica-wait-ms` can be turned on at any time.
const PLAIN_FOR: Duration = Duration::from_secs(5);

/// Whether requests to one server are deferred.
#[derive(Debug, Default)]
pub(super) struct Deferral {
    /// Shared by the servers of a node.
    is_confirm_forbidden: Arc<AtomicBool>,
    /// The requests whose callers wait.
    open: AtomicUsize,
    null_receipt_at: Mutex<Option<Instant>>,
}

/// Counts as one open request until it is dropped.
pub(super) struct Counted<'d> {
    deferral: &'d Deferral,
    pub(super) is_among_others: bool,
}

impl Drop for Counted<'_> {
    fn drop(&mut self) {
        self.deferral.open.fetch_sub(1, Ordering::Relaxed);
    }
}

impl Deferral {
    pub(super) fn new(is_confirm_forbidden: Arc<AtomicBool>) -> Self {
        Self { is_confirm_forbidden, ..Self::default() }
    }

    pub(super) fn count(&self) -> Counted<'_> {
        Counted { deferral: self, is_among_others: self.open.fetch_add(1, Ordering::Relaxed) > 0 }
    }

    pub(super) fn defers(&self, role: &Role, is_among_others: bool) -> bool {
        // The ACL may allow `FENCE.CHECK` only on locks, so a fence's write needs a lock on this server for its confirmation.
        let can_be_confirmed = !matches!(role, Role::Fenced { lock: None });
        is_among_others
            && role.can_be_deferred()
            && can_be_confirmed
            && !self.is_confirm_forbidden.load(Ordering::Relaxed)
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
                self.is_confirm_forbidden.store(true, Ordering::Relaxed);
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
                deferral.defers(&role, deferral.count().is_among_others),
                case["defers"],
                "{}",
                case["name"]
            );
        }
    }

    #[test]
    fn a_null_receipt_ends_the_deferring_only_for_a_while_and_on_its_server() {
        let [server, other] = [(); 2].map(|()| Deferral::default());
        get_null_receipt(&server);
        assert!(!server.defers(&role("write"), true));
        assert!(other.defers(&role("write"), true));
        *server.null_receipt_at.lock() = Some(Instant::now() - PLAIN_FOR);
        assert!(server.defers(&role("write"), true));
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
