//! Asks one node and parses its answers. After the first timeout, the node gets no further requests.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use lockfence_quorum::CauseKind;
use redis::{FromRedisValue, Value};

use super::state::{Holder, LockState, NoAnswer, Waiter};
use crate::transport::node::Node;
use crate::transport::request::Request;
use crate::transport::server::Server;
use crate::transport::wire::{self, Answer, bytes, field, mode, number};

pub(super) type Fields = BTreeMap<String, String>;

/// The node's primaries. Fails if a cluster denies `CLUSTER SLOTS`, because results would otherwise be silently incomplete.
pub(super) async fn primaries(node: &Node, within: Duration) -> Result<Vec<Arc<Server>>, NoAnswer> {
    let servers = node.primaries(within).await?;
    if let [only] = servers.as_slice() {
        // HELLO needs no permission, and changes nothing without an argument.
        let hello = only.send(&Request::plain(["HELLO"], within)).await;
        let hello = hello.map_err(|failure| node.with_address(failure, only))?;
        if field(&hello, "mode").and_then(bytes) == Some(b"cluster") {
            answered(only.send(&Request::plain(["CLUSTER", "SLOTS"], within)).await)?;
        }
    }
    Ok(servers)
}

/// Sends a command that replies with an array to each primary, and reads all their entries.
pub(super) async fn entries_of_primaries<T>(
    node: &Node,
    words: [&str; 2],
    within: Duration,
    read: impl Fn(&Value) -> Option<T>,
) -> Result<Vec<T>, NoAnswer> {
    let mut entries = Vec::new();
    for server in primaries(node, within).await? {
        let answer = answered(server.send(&Request::plain(words, within)).await)?;
        let Value::Array(items) = &answer else { return Err(wire::not_understood(&answer).into()) };
        for item in items {
            entries.push(read(item).ok_or_else(|| wire::not_understood(item))?);
        }
    }
    Ok(entries)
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
        mode: text(value, "mode")?,
        waited: time(value, "waited-ms")?,
        left: time(value, "left-ms"),
        client_id: number(field(value, "client-id")?)?,
    })
}

pub(super) fn text(value: &Value, name: &str) -> Option<String> {
    Some(String::from_utf8_lossy(bytes(field(value, name)?)?).into_owned())
}

pub(super) fn time(value: &Value, name: &str) -> Option<Duration> {
    number(field(value, name)?).map(Duration::from_millis)
}
