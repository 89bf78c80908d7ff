//! Asks one node and parses its answers. After the first timeout, the node gets no further requests.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use lockfence_quorum::CauseKind;
use redis::{FromRedisValue, Value};

use super::state::{Holder, LockState, NoAnswer, Waiter};
use crate::mutex::Mutex;
use crate::transport::node::Node;
use crate::transport::request::Request;
use crate::transport::server::Server;
use crate::transport::wire::{self, Answer, bytes, field, mode, number};

/// The COUNT of SCAN.
const SCAN_COUNT: u64 = 1000;

pub(super) type Fields = BTreeMap<String, String>;

/// Adds the names of all matching locks on the node's primaries to those of the other nodes.
pub(super) async fn add_names(
    node: &Node,
    pattern: &[u8],
    within: Duration,
    names: &Mutex<BTreeSet<Vec<u8>>>,
) -> Result<(), NoAnswer> {
    // Without the module, SCAN would return an empty list instead of an error.
    check_module(node, pattern, within).await?;
    for server in primaries(node, within).await? {
        scan(&server, pattern, within, names).await?;
    }
    Ok(())
}

/// The node's primaries. Fails if a cluster denies `CLUSTER SLOTS`, because results would otherwise be silently incomplete.
pub(super) async fn primaries(node: &Node, within: Duration) -> Result<Vec<Arc<Server>>, NoAnswer> {
    let servers = node.primaries(within).await?;
    if let [only] = servers.as_slice() {
        // HELLO needs no permission, and changes nothing without an argument.
        let hello = only.send(&Request::plain(["HELLO"], within)).await?;
        if field(&hello, "mode").and_then(bytes) == Some(b"cluster") {
            answered(only.send(&Request::plain(["CLUSTER", "SLOTS"], within)).await)?;
        }
    }
    Ok(servers)
}

/// An error if the server does not have the module.
async fn check_module(node: &Node, key: &[u8], within: Duration) -> Result<(), NoAnswer> {
    match node.send(Request::plain([b"LOCK.INFO", key], within), key).await? {
        Value::ServerError(error) if wire::failure(&error).is(CauseKind::UnknownCommand) => {
            Err(wire::failure(&error).into())
        }
        _ => Ok(()),
    }
}

async fn scan(
    server: &Arc<Server>,
    pattern: &[u8],
    within: Duration,
    names: &Mutex<BTreeSet<Vec<u8>>>,
) -> Result<(), NoAnswer> {
    let count = SCAN_COUNT.to_string();
    let mut cursor = b"0".to_vec();
    loop {
        let words: [&[u8]; 8] =
            [b"SCAN", &cursor, b"MATCH", pattern, b"COUNT", count.as_bytes(), b"TYPE", b"lockfence"];
        let page = answered(server.send(&Request::plain(words, within)).await)?;
        let (next, found) = <(Vec<u8>, Vec<Vec<u8>>)>::from_redis_value_ref(&page)
            .map_err(|_| wire::not_understood(&page))?;
        names.lock().extend(found);
        if next == b"0" {
            return Ok(());
        }
        cursor = next;
    }
}

/// The state of each lock at that node. All requests are sent at once.
pub(super) async fn states(
    node: &Node,
    names: &[Vec<u8>],
    count: u64,
    within: Duration,
) -> Vec<Result<Option<LockState>, NoAnswer>> {
    let count = count.to_string();
    let question =
        |name: &[u8]| Request::plain([b"LOCK.INFO", name, b"FULL", b"COUNT", count.as_bytes()], within);
    let answers = join_all(names.iter().map(|name| node.send(question(name), name))).await;
    let read = |(name, answer): (&Vec<u8>, Answer)| match answered(answer)? {
        Value::Nil => Ok(None),
        value => state(name, &value).map(Some).ok_or_else(|| wire::not_understood(&value).into()),
    };
    names.iter().zip(answers).map(read).collect()
}

/// Whether the error concerns only this key: the user may not read it, or it is no longer a lock.
pub(super) fn is_of_that_key(no: &NoAnswer) -> bool {
    matches!(no.kind(), CauseKind::WrongType | CauseKind::ForbiddenKey)
}

/// The outer error means that the server cannot be asked at all, the inner one that it refuses this command.
pub(super) async fn ask<T: FromRedisValue>(
    server: &Arc<Server>,
    command: &str,
    within: Duration,
) -> Result<Result<T, NoAnswer>, NoAnswer> {
    let answer = server.send(&Request::plain(command.split(' '), within)).await?;
    match answered(Ok(answer)) {
        Ok(value) => Ok(T::from_redis_value(value).map_err(|error| NoAnswer::passing(&error.to_string()))),
        Err(refusal) if matches!(refusal.kind(), CauseKind::LoginRequired | CauseKind::SlowScript) => {
            Err(refusal)
        }
        Err(refusal) => Ok(Err(refusal)),
    }
}

pub(super) fn answered(answer: Answer) -> Result<Value, NoAnswer> {
    match answer? {
        Value::ServerError(error) => Err(wire::failure(&error).into()),
        value => Ok(value),
    }
}

/// Reads the reply of `INFO`.
pub(super) fn fields(info: &str) -> Fields {
    let pairs = info.lines().filter_map(|line| line.split_once(':'));
    pairs.map(|(name, value)| (name.to_owned(), value.to_owned())).collect()
}

fn state(name: &[u8], value: &Value) -> Option<LockState> {
    let number_of = |name| number(field(value, name)?);
    Some(LockState {
        name: name.to_vec(),
        mode: mode(value),
        counter: number_of("counter")?,
        grants: number_of("grants")?,
        holders: number_of("holders")?,
        waiters: number_of("waiters")?,
        holder_list: list(value, "holder-list", holder)?,
        waiter_list: list(value, "waiter-list", waiter)?,
    })
}

fn list<T>(value: &Value, name: &str, item: impl Fn(&Value) -> Option<T>) -> Option<Vec<T>> {
    let Value::Array(items) = field(value, name)? else { return None };
    items.iter().map(item).collect()
}

fn holder(value: &Value) -> Option<Holder> {
    Some(Holder {
        owner: bytes(field(value, "owner")?)?.into(),
        token: number(field(value, "token")?)?,
        left: time(value, "ttl-ms")?,
        held: time(value, "held-ms")?,
    })
}

fn waiter(value: &Value) -> Option<Waiter> {
    Some(Waiter {
        owner: bytes(field(value, "owner")?)?.into(),
        mode: String::from_utf8_lossy(bytes(field(value, "mode")?)?).into_owned(),
        waited: time(value, "waited-ms")?,
        left: time(value, "left-ms"),
        client_id: number(field(value, "client-id")?)?,
    })
}

fn time(value: &Value, name: &str) -> Option<Duration> {
    number(field(value, name)?).map(Duration::from_millis)
}
