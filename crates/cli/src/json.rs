//! Locks as JSON. Scripts read these fields: add new ones, and change none.

use std::io;
use std::time::SystemTime;

use lockfence_client::admin::{AtNode, Contention, Holder, LockState, Mode, Waiter};
use serde_json::{Value, json};

use crate::deadlock::{Cycle, Wait};
use crate::durations::{ms, since_1970};
use crate::listing::Listed;
use crate::locks::{Lease, Lock, State};
use crate::text::{self, from_bytes};

pub(crate) fn print(value: &Value) -> io::Result<()> {
    text::print(&harmless(&format!("{value:#}\n")))
}

/// A value without line breaks.
pub(crate) fn compact(value: &Value) -> String {
    harmless(&value.to_string())
}

/// A value that is indented to stand `depth` levels deep.
fn pretty(value: &Value, depth: usize) -> String {
    harmless(&format!("{value:#}")).replace('\n', &format!("\n{}", "  ".repeat(depth)))
}

/// JSON that cannot control a terminal. serde_json escapes only the characters below a space.
fn harmless(json: &str) -> String {
    let mut harmless = String::with_capacity(json.len());
    for c in json.chars() {
        if c > ' ' && text::is_hidden(c) {
            harmless.extend(c.encode_utf16(&mut [0; 2]).iter().map(|unit| format!("\\u{unit:04x}")));
        } else {
            harmless.push(c);
        }
    }
    harmless
}

/// The object of `ls`. It is printed while the locks are read, because all of them may not fit in memory.
pub(crate) struct ListPrinter {
    is_empty: bool,
}

impl ListPrinter {
    pub(crate) fn begin() -> io::Result<Self> {
        text::print(&format!("{{\n  \"at_ms\": {},\n  \"locks\": [", since_1970(SystemTime::now())))?;
        Ok(Self { is_empty: true })
    }

    pub(crate) fn add(&mut self, locks: &[Lock]) -> io::Result<()> {
        text::print_all(locks.iter().map(|lock| {
            let comma = if std::mem::take(&mut self.is_empty) { "" } else { "," };
            format!("{comma}\n    {}", pretty(&details(lock), 2))
        }))
    }

    pub(crate) fn end(self, listed: &Listed) -> io::Result<()> {
        let line_break = if self.is_empty { "" } else { "\n  " };
        let (deadlocks, nodes) =
            (pretty(&each(&listed.deadlocks(), deadlock), 1), pretty(&each(&listed.nodes, node), 1));
        text::print(&format!("{line_break}],\n  \"deadlocks\": {deadlocks},\n  \"nodes\": {nodes}\n}}\n"))
    }
}

/// Prints one line of `watch`, from the [`compact`] form of each lock.
pub(crate) fn print_update(
    locks: impl Iterator<Item = String>,
    top: Option<&[&Contention]>,
    listed: &Listed,
) -> io::Result<()> {
    let start = format!("{{\"at_ms\":{},\"locks\":[", since_1970(SystemTime::now()));
    let locks = locks.enumerate().map(|(index, lock)| if index == 0 { lock } else { format!(",{lock}") });
    let top = compact(&json!(top.map(|top| each(top, |entry| contention(entry)))));
    let (deadlocks, nodes) =
        (compact(&each(&listed.deadlocks(), deadlock)), compact(&each(&listed.nodes, node)));
    let end = format!("],\"top\":{top},\"deadlocks\":{deadlocks},\"nodes\":{nodes}}}\n");
    text::print_all([start].into_iter().chain(locks).chain([end]))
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
        "held_at": longest.map_or(0, |lease| lease.nodes),
        "holders": lock.holders,
        "holder_count": lock.holders,
        "waiters": lock.waiters,
    })
}

/// A lock and all its holders, as `ls` and `info` print it.
fn details(lock: &Lock) -> Value {
    let differences = json!({
        "name": from_bytes(lock.name),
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

fn contention(entry: &Contention) -> Value {
    let blocker = entry.blocker.as_ref();
    json!({
        "name": exact(&entry.lock),
        "window_ms": ms(entry.window),
        "waits": entry.waits,
        "waited_ms": ms(entry.waited),
        "longest_ms": ms(entry.longest),
        "refusals": entry.refusals,
        "timeouts": entry.timeouts,
        "holder": blocker.map(|blocker| from_bytes(&blocker.holder)),
        "held_ms": blocker.map(|blocker| ms(blocker.held)),
        "turned_away_ms": blocker.map(|blocker| ms(blocker.ago)),
    })
}

fn deadlock(cycle: &Cycle) -> Value {
    let wait = |wait: &Wait| {
        json!({
            "waiter": text::holder(&wait.waiter.owner),
            "lock": from_bytes(&wait.lock.name),
            "holder": text::holder(&wait.holder.owner),
        })
    };
    json!({ "lasted_ms": ms(cycle.age()), "waits": each(&cycle.0, wait) })
}

fn lease(lease: &Lease) -> Value {
    json!({
        "holder": text::holder(lease.owner),
        "owner": from_bytes(lease.owner.bytes()),
        "token": lease.token,
        "held_ms": ms(lease.held),
        "ttl_ms": ms(lease.left),
        "servers": lease.nodes,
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
