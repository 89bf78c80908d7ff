//! Reads and resets `LOCK.LOG`, which records rejected stale writes, expired leases and broken locks.

use std::cmp::Reverse;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use redis::Value;

use super::ask::{answered, entries_of_primaries, primaries, text};
use super::state::NoAnswer;
use crate::transport::node::Node;
use crate::transport::request::Request;
use crate::transport::wire::{bytes, field, number};

/// An entry in a server's `LOCK.LOG`. Repeats of an event share one entry.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct LogEntry {
    /// The kind of event: `fenced` (a token was rejected), `expired` (a lease ran out) or `broken` (a lock was forcibly
    /// released).
    pub event: String,
    /// The number of times that the event occurred.
    pub count: u64,
    /// When the event first happened, by the server's clock.
    pub first: SystemTime,
    /// When the event last happened, by the server's clock.
    pub last: SystemTime,
    /// The lock's database.
    pub db: u64,
    /// The name of the lock or fence. The server truncates long names.
    pub lock: Vec<u8>,
    /// The token that was rejected, or whose lease ended.
    pub token: u64,
    /// The name of the token's holder, if the server knows it.
    pub holder: Option<String>,
    /// The address of the client that sent the rejected command or broke the lock, if any.
    pub client: Option<String>,
    /// The ACL user of the client that sent the rejected command or broke the lock, if any.
    pub user: Option<String>,
}

pub(super) async fn read(node: &Node, count: usize, within: Duration) -> Result<Vec<LogEntry>, NoAnswer> {
    let mut entries = entries_of_primaries(node, ["LOCK.LOG", &count.to_string()], within, entry).await?;
    entries.sort_by_key(|entry| Reverse(entry.last));
    entries.truncate(count);
    Ok(entries)
}

/// Each primary of a cluster has its own log.
pub(super) async fn reset(node: &Node, within: Duration) -> Result<(), NoAnswer> {
    for server in primaries(node, within).await? {
        answered(server.send(&Request::plain(["LOCK.LOG", "RESET"], within)).await)?;
    }
    Ok(())
}

fn entry(value: &Value) -> Option<LogEntry> {
    let number_of = |name| number(field(value, name)?);
    let time = |name| UNIX_EPOCH.checked_add(Duration::from_millis(number_of(name)?));
    Some(LogEntry {
        event: text(value, "event")?,
        count: number_of("count")?,
        first: time("first-ms")?,
        last: time("last-ms")?,
        db: number_of("db")?,
        lock: bytes(field(value, "lock")?)?.to_vec(),
        token: number_of("token")?,
        holder: text(value, "holder"),
        client: text(value, "client"),
        user: text(value, "user"),
    })
}
