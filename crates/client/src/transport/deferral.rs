//! Decides when to send a request with `DEFER`, and detects whether the server supports it.
//!
//! With `lockfence.replica-wait-ms`, each reply blocks its connection for a round trip to the replicas. Under load, requests are
//! therefore deferred: the server replies at once with a receipt, which [`super::receipts`] then confirms.
//!
//! The server reports support in its replies to `LOCK.ACQUIRE … WITHINFO` and `LOCK.INFO`. A request that is used to find this
//! out is called a "question" here.

use std::collections::HashMap;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::sync::{Arc, Weak};
use std::time::Duration;

use redis::{Arg, Cmd, Value};
use tokio::time::Instant;

use super::request::{Request, Role};
use super::wire::{Answer, bytes, field, line, not_understood, number, refusal};
use crate::mutex::Mutex;
use crate::quorum::{Failure, FailureKind};

/// Up to this many concurrent requests are sent without `DEFER`. Its extra round trip to confirm pays off only with more.
pub(super) const HELD_MAX: usize = 8;
/// How long to remember that the server does not defer. `lockfence.replica-wait-ms` can be turned on at any time.
const NO_COUNTS_FOR: Duration = Duration::from_secs(5);
/// How often `LOCK.INFO` is resent while its replies do not show whether the server can defer.
const INFO_EVERY: Duration = Duration::from_secs(1);

/// What all connections of a client to one node have in common, whether they are for locks or for data.
#[derive(Debug, Default)]
pub(crate) struct Traffic {
    /// By the address of the server.
    open: Mutex<HashMap<String, Weak<OpenRequests>>>,
    is_info_forbidden: AtomicBool,
    is_confirm_forbidden: AtomicBool,
}

impl Traffic {
    pub(super) fn open_at(&self, address: String) -> Arc<OpenRequests> {
        let mut all = self.open.lock();
        all.retain(|_, open| open.strong_count() > 0);
        let open = all.get(&address).and_then(Weak::upgrade).unwrap_or_default();
        all.insert(address, Arc::downgrade(&open));
        open
    }

    /// A request that is not allowed is not sent again: each would add to the server's `ACL LOG`.
    fn note_refusal(&self, role: &Role, code: &str) {
        match (role, code) {
            (Role::Info, "NOPERM" | "ERR") => self.is_info_forbidden.store(true, Ordering::Relaxed),
            (Role::Confirm, "NOPERM") => self.is_confirm_forbidden.store(true, Ordering::Relaxed),
            _ => {}
        }
    }
}

/// Counts the requests to one server whose callers wait.
#[derive(Debug, Default)]
pub(super) struct OpenRequests(AtomicUsize);

/// Counts as one open request until it is dropped.
pub(super) struct Counted<'o> {
    all: &'o OpenRequests,
    pub(super) is_among_many: bool,
}

impl OpenRequests {
    pub(super) fn count(&self) -> Counted<'_> {
        Counted { all: self, is_among_many: self.0.fetch_add(1, Ordering::Relaxed) >= HELD_MAX }
    }
}

impl Drop for Counted<'_> {
    fn drop(&mut self) {
        self.all.0.fetch_sub(1, Ordering::Relaxed);
    }
}

/// What to do with a request.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Step {
    Send {
        defers: bool,
    },
    /// Send it without `DEFER`. Its reply will show whether the server can defer.
    SendAsQuestion,
    /// Wait for the answer that is under way.
    Wait,
    /// Send `LOCK.INFO` for this lock as a question, and wait.
    AskAndWait(Vec<u8>),
}

/// Whether one connection may defer.
#[derive(Debug)]
pub(super) struct Deferral {
    traffic: Arc<Traffic>,
    /// Whether the server can defer, and when it last reported that.
    answer: Option<(bool, Instant)>,
    open_questions: usize,
    info_sent_at: Option<Instant>,
}

impl Deferral {
    pub(super) const fn new(traffic: Arc<Traffic>) -> Self {
        Self { traffic, answer: None, open_questions: 0, info_sent_at: None }
    }

    /// Decides how to send `request`. After `SendAsQuestion` or `AskAndWait`, call [`Self::question_ended`] once the question
    /// ends.
    pub(super) fn next(&mut self, request: &Request, is_among_many: bool) -> Step {
        let wants_to_defer = is_among_many && request.role.can_be_deferred();
        if self.is_known() {
            return Step::Send { defers: self.defers(&request.role, is_among_many) };
        }
        if wants_to_defer && self.open_questions > 0 {
            return Step::Wait;
        }
        let step = match request.held_lock() {
            _ if matches!(request.role, Role::Acquire) => Step::SendAsQuestion,
            Some(lock) if wants_to_defer && self.may_send_info() => {
                self.info_sent_at = Some(Instant::now());
                Step::AskAndWait(lock.to_vec())
            }
            _ => return Step::Send { defers: false },
        };
        self.open_questions += 1;
        step
    }

    pub(super) fn defers(&self, role: &Role, is_among_many: bool) -> bool {
        is_among_many
            && role.can_be_deferred()
            && matches!(self.answer, Some((true, _)))
            && !self.traffic.is_confirm_forbidden.load(Ordering::Relaxed)
    }

    pub(super) fn is_answer_under_way(&self) -> bool {
        self.open_questions > 0 && !self.is_known()
    }

    pub(super) const fn question_ended(&mut self) {
        self.open_questions -= 1;
    }

    /// Takes the server's answer to a request.
    pub(super) fn read(&mut self, role: &Role, was_deferred: bool, answer: Answer) -> Read {
        let read = match (answer, role) {
            (answer, _) if was_deferred => Read::of_deferred(role, answer),
            (Ok(Value::Array(mut replies)), Role::Script { commands }) => {
                let receipt = replies.drain(replies.len().min(*commands)..).next();
                Read::with_receipt(Value::Array(replies), receipt.as_ref())
            }
            (answer, _) => Read::Final(answer),
        };
        self.learn(role, &read);
        read
    }

    fn learn(&mut self, role: &Role, read: &Read) {
        let can_defer = match (role, read) {
            (_, Read::SettingIsOff(_) | Read::TooOld) => false,
            // Allow another question at once, because the next request may be for a slot on this server.
            (Role::Info, Read::Final(Ok(Value::ServerError(error))))
                if matches!(error.code(), "MOVED" | "ASK") =>
            {
                self.info_sent_at = None;
                return;
            }
            (_, Read::Final(Ok(Value::ServerError(error)))) => {
                return self.traffic.note_refusal(role, error.code());
            }
            (Role::Acquire | Role::Info, Read::Final(Ok(map))) if map.as_map_iter().is_some() => {
                field(map, "defer").and_then(number) == Some(1)
            }
            _ => return,
        };
        self.answer = Some((can_defer, Instant::now()));
    }

    fn is_known(&self) -> bool {
        self.answer.is_some_and(|(can_defer, at)| can_defer || at.elapsed() < NO_COUNTS_FOR)
    }

    fn may_send_info(&self) -> bool {
        self.info_sent_at.is_none_or(|at| at.elapsed() >= INFO_EVERY)
            && !self.traffic.is_info_forbidden.load(Ordering::Relaxed)
    }
}

/// A reply, classified by whether it still needs confirmation.
#[derive(Debug)]
pub(super) enum Read {
    Final(Answer),
    /// A deferred request's reply with a null receipt. It is final, because the server does not wait for replicas.
    SettingIsOff(Value),
    /// The caller must not get this reply before the receipt is confirmed.
    Unconfirmed {
        reply: Value,
        receipt: Vec<u8>,
    },
    /// The module does not know `DEFER`, and has run nothing. A proxy can lead one connection to several modules.
    TooOld,
}

impl Read {
    pub(super) fn of_deferred(role: &Role, answer: Answer) -> Self {
        let is_too_old = |line: String| {
            line.starts_with("ERR unexpected argument \"DEFER\"")
                || line.starts_with("ERR token must be a decimal")
        };
        if refusal(&answer).map(line).is_some_and(is_too_old) {
            return Self::TooOld;
        }
        match answer {
            Ok(Value::Array(mut pair)) if pair.len() == 2 => match (pair.pop(), pair.pop()) {
                (Some(reply), Some(Value::Nil)) => Self::SettingIsOff(reply),
                (Some(reply), Some(Value::BulkString(receipt))) => Self::Unconfirmed { reply, receipt },
                _ => Self::Final(Err(not_understood(&Value::Array(pair)))),
            },
            Ok(Value::ServerError(_)) | Err(_) => Self::Final(answer),
            // Only a `LOCK` command that was refused may reply without a receipt.
            Ok(other) if matches!(role, Role::Fenced { .. }) => Self::Final(Err(not_understood(&other))),
            Ok(_) => Self::Final(answer),
        }
    }

    /// The answer for a caller that expects no receipt.
    pub(super) fn without_receipt(self) -> Answer {
        match self {
            Self::Final(answer) => answer,
            Self::SettingIsOff(reply) => Ok(reply),
            Self::Unconfirmed { reply, .. } => Err(not_understood(&reply)),
            Self::TooOld => Err(Failure::new(FailureKind::Refused, "the module does not know DEFER")),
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
    use crate::quorum::{Command, OwnerId};
    use crate::transport::request::Kind;

    fn request(name: &str) -> Request {
        let (owner, min_token) = (OwnerId(1), None);
        let role = match name {
            "acquire" | "poll" => Role::of(Command::Acquire { owner, min_token, wait_ms: None }),
            "wait" => Role::of(Command::Acquire { owner, min_token, wait_ms: Some(1) }),
            "extend" => Role::of(Command::Extend { owner, min_token }),
            "release" => Role::of(Command::Release { owner }),
            "probe" => Role::of(Command::Check { token: 1 }),
            "write" | "check" => Role::Fenced { lock: Some(b"lock".as_slice().into()) },
            _ => panic!("{name}"),
        };
        let cmd = redis::cmd(name).arg("lock").take();
        Request::new(vec![cmd], Kind::Plain(Duration::ZERO), Duration::ZERO).with_role(role)
    }

    fn map(last_field: &str) -> Answer {
        Ok(Value::Map(vec![(Value::BulkString(last_field.into()), Value::Int(1))]))
    }

    fn error(line: &str) -> Answer {
        Ok(redis::parse_redis_value(format!("-{line}\r\n").as_bytes()).unwrap())
    }

    fn after(role: &Role, answer: Answer) -> Deferral {
        let mut deferral = Deferral::new(Arc::default());
        deferral.read(role, false, answer);
        deferral
    }

    #[test]
    fn requests_are_deferred_as_the_shared_table_says() {
        let path = concat!(env!("CARGO_MANIFEST_DIR"), "/../../clients/conformance/shared/decisions.json");
        let table: serde_json::Value = serde_json::from_slice(&std::fs::read(path).unwrap()).unwrap();
        for case in table["deferral"]["requests"].as_array().unwrap() {
            let answer = match case["answer"].as_str().unwrap() {
                "yes" => map("defer"),
                "no" => map("waiters"),
                _ => Ok(Value::Nil),
            };
            let open = OpenRequests::default();
            let _earlier: Vec<_> = (0..case["open"].as_u64().unwrap()).map(|_| open.count()).collect();
            let request = request(case["request"].as_str().unwrap());
            let step = after(&Role::Info, answer).next(&request, open.count().is_among_many);
            assert_eq!(step == Step::Send { defers: true }, case["defers"], "{}", case["name"]);
        }
    }

    #[test]
    fn a_server_that_has_said_no_is_asked_again_only_later_and_among_many() {
        let mut deferral = after(&Role::Acquire, map("waiters"));
        assert_eq!(deferral.next(&request("extend"), true), Step::Send { defers: false });
        deferral.answer = Some((false, Instant::now() - NO_COUNTS_FOR));
        assert_eq!(deferral.next(&request("extend"), false), Step::Send { defers: false });
        assert_eq!(deferral.next(&request("extend"), true), Step::AskAndWait(b"lock".to_vec()));
        assert_eq!(deferral.next(&request("write"), true), Step::Wait);
    }

    #[test]
    fn a_question_that_was_redirected_does_not_delay_the_next() {
        let mut deferral = Deferral::new(Arc::default());
        for redirect in ["MOVED 1 other:1", "ASK 1 other:1", "MOVED 1 other:1"] {
            assert_eq!(deferral.next(&request("write"), true), Step::AskAndWait(b"lock".to_vec()));
            deferral.read(&Role::Info, false, error(redirect));
            deferral.question_ended();
        }
    }

    #[test]
    fn a_user_without_the_permissions_is_refused_only_once() {
        let mut deferral = after(&Role::Info, error("NOPERM no"));
        assert_eq!(deferral.next(&request("extend"), true), Step::Send { defers: false });
        deferral.read(&Role::Acquire, false, map("defer"));
        assert_eq!(deferral.next(&request("extend"), true), Step::Send { defers: true });
        deferral.read(&Role::Confirm, false, error("NOPERM no"));
        assert_eq!(deferral.next(&request("extend"), true), Step::Send { defers: false });
    }

    #[test]
    fn a_null_receipt_and_an_older_module_end_the_deferring() {
        for answer in [
            Ok(Value::Array(vec![Value::Nil, Value::Int(1)])),
            error("ERR unexpected argument \"DEFER\""),
            error("ERR token must be a decimal integer"),
        ] {
            let mut deferral = after(&Role::Acquire, map("defer"));
            deferral.read(&Role::Renewal, true, answer);
            assert_eq!(deferral.next(&request("extend"), true), Step::Send { defers: false });
        }
    }
}
