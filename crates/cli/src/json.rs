//! Locks as JSON. Scripts read these fields: add new ones, and change none.
//!
//! In the fields `name` and `holders` of `ls` and `info`, a byte that is not UTF-8 becomes U+FFFD. The other `name` and `owner`
//! fields escape it.

use std::io;
use std::time::SystemTime;

use lockfence_client::admin::{AtNode, Holder, LockState, Mode, Waiter};
use serde_json::{Value, json};

use crate::durations::{ms, since_1970};
use crate::locks::{Lease, Lock, State};
use crate::text::{self, lossy};

pub(crate) fn print(value: &Value) -> io::Result<()> {
    text::print(&format!("{value:#}\n"))
}

/// `ls`, and each line of `watch`.
pub(crate) fn list<T>(locks: Value, answers: &[AtNode<T>]) -> Value {
    json!({ "at_ms": since_1970(SystemTime::now()), "locks": locks, "nodes": each(answers, node) })
}

pub(crate) fn info(lock: &Lock, answers: &[AtNode<Option<LockState>>]) -> Value {
    let nodes = each(answers, |at| {
        let state = at.answer.as_ref().ok().and_then(Option::as_ref);
        with(node(at), json!({ "lock": state.map(record) }))
    });
    with(details(lock), json!({ "waiter_list": each(&lock.waiter_list, |one| waiter(one)), "nodes": nodes }))
}

pub(crate) fn broken(name: &[u8], ended: u64, answers: &[AtNode<u64>]) -> Value {
    let nodes = each(answers, |at| with(node(at), json!({ "ended": at.answer.as_ref().ok() })));
    json!({ "name": exact(name), "ended": ended, "nodes": nodes })
}

/// A lock and its longest holder, as `watch` prints it.
pub(crate) fn summary(lock: &Lock) -> Value {
    let longest = lock.leases.first();
    json!({
        "name": exact(lock.name),
        "state": lock.state.name(),
        "mode": lock.mode.map(Mode::name),
        "limit": limit(lock.mode),
        "owner": longest.map(|lease| exact(lease.owner.bytes())),
        "holder": longest.map(|lease| text::holder(lease.owner)),
        "token": longest.map(|lease| lease.token),
        "held_ms": longest.map(|lease| ms(lease.held)),
        "ttl_ms": longest.map(|lease| ms(lease.left)),
        "held_at": longest.map_or(0, |lease| lease.servers),
        "holders": lock.holders,
        "holder_count": lock.holders,
        "waiters": lock.waiters,
    })
}

/// A lock and all its holders, as `ls` and `info` print it.
pub(crate) fn details(lock: &Lock) -> Value {
    let differences = json!({
        "name": lossy(lock.name),
        "mode": lock.mode.map(text::mode),
        "holders": each(&lock.leases, lease),
    });
    with(summary(lock), differences)
}

/// A server, and why it did not answer.
pub(crate) fn node<T>(at: &AtNode<T>) -> Value {
    json!({ "node": at.node, "error": at.answer.as_ref().err().map(ToString::to_string) })
}

pub(crate) fn each<T>(items: &[T], shape: impl Fn(&T) -> Value) -> Value {
    items.iter().map(shape).collect()
}

fn lease(lease: &Lease) -> Value {
    json!({
        "holder": text::holder(lease.owner),
        "owner": lossy(lease.owner.bytes()),
        "token": lease.token,
        "held_ms": ms(lease.held),
        "ttl_ms": ms(lease.left),
        "servers": lease.servers,
    })
}

/// A lock as one server knows it.
fn record(lock: &LockState) -> Value {
    let state = if lock.holders > 0 { State::Held } else { State::Free };
    json!({
        "state": state.name(),
        "mode": lock.mode.map(Mode::name),
        "limit": limit(lock.mode),
        "counter": lock.counter,
        "grants": lock.grants,
        "holders": lock.holders,
        "waiters": lock.waiters,
        "holder_list": each(&lock.holder_list, holder),
        "waiter_list": each(&lock.waiter_list, waiter),
    })
}

fn holder(holder: &Holder) -> Value {
    json!({
        "owner": exact(holder.owner.bytes()),
        "token": holder.token,
        "ttl_ms": ms(holder.left),
        "held_ms": ms(holder.held),
    })
}

fn waiter(waiter: &Waiter) -> Value {
    json!({
        "waiter": text::holder(&waiter.owner),
        "owner": exact(waiter.owner.bytes()),
        "mode": waiter.mode,
        "waited_ms": ms(waiter.waited),
        "left_ms": waiter.left.map(ms),
        "client_id": waiter.client_id,
    })
}

const fn limit(mode: Option<Mode>) -> Option<u32> {
    if let Some(Mode::Limit(limit)) = mode { Some(limit) } else { None }
}

/// Text from which the bytes can be restored: `\\` for a backslash, and `\xff` for a byte that is not UTF-8.
fn exact(bytes: &[u8]) -> String {
    let chunks = bytes.utf8_chunks();
    chunks
        .map(|chunk| chunk.valid().replace('\\', r"\\") + &chunk.invalid().escape_ascii().to_string())
        .collect()
}

fn with(mut object: Value, fields: Value) -> Value {
    if let (Value::Object(object), Value::Object(fields)) = (&mut object, fields) {
        object.extend(fields);
    }
    object
}
