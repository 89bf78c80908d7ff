//! Reads `LOCK.TOP`, which ranks locks by the waiting that they have cost lately.

use std::cmp::Reverse;
use std::time::Duration;

use redis::Value;

use super::ask::{entries_of_primaries, time};
use super::state::NoAnswer;
use crate::transport::node::Node;
use crate::transport::wire::{bytes, field, number};

/// More than a server keeps. Its first entries may all be those of other databases.
const ALL: &str = "65535";

/// A lock's recent contention on one server, from `LOCK.TOP`.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Contention {
    /// The lock's name. The server truncates long names.
    pub lock: Vec<u8>,
    /// The recent time, about a minute, that the counters cover.
    pub window: Duration,
    /// The number of acquires that had to wait.
    pub waits: u64,
    /// The total time that callers have waited, including those that are still waiting.
    pub waited: Duration,
    /// The longest of these waits.
    pub longest: Duration,
    /// The number of non-blocking acquires that found the lock held.
    pub refusals: u64,
    /// The number of waits that timed out.
    pub timeouts: u64,
    /// The last holder that made a client wait or give up, if the server knows it and it is not a finished job.
    pub blocker: Option<Blocker>,
}

/// A holder that made a client wait or give up. It may have released the lock since.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Blocker {
    /// The holder's name. The server truncates long names.
    pub holder: Vec<u8>,
    /// How long it had held the lock by then.
    pub held: Duration,
    /// How long ago that was.
    pub ago: Duration,
}

pub(super) async fn read(node: &Node, within: Duration) -> Result<Vec<Contention>, NoAnswer> {
    let read = |value: &Value| Some((number(field(value, "db")?)?, entry(value)?));
    let entries = entries_of_primaries(node, ["LOCK.TOP", ALL], within, read).await?;
    let own = entries.into_iter().filter(|(db, _)| Some(*db) == database(node));
    let mut own = Vec::from_iter(own.map(|(_, entry)| entry));
    own.sort_by_key(|entry| Reverse((entry.waited, entry.refusals)));
    Ok(own)
}

/// Every node's name ends with its database.
fn database(node: &Node) -> Option<u64> {
    node.name().rsplit_once('/')?.1.parse().ok()
}

fn entry(value: &Value) -> Option<Contention> {
    let number_of = |name| number(field(value, name)?);
    Some(Contention {
        lock: bytes(field(value, "lock")?)?.to_vec(),
        window: time(value, "window-ms")?,
        waits: number_of("waits")?,
        waited: time(value, "waited-ms")?,
        longest: time(value, "longest-ms")?,
        refusals: number_of("refusals")?,
        timeouts: number_of("timeouts")?,
        blocker: blocker(value),
    })
}

fn blocker(value: &Value) -> Option<Blocker> {
    Some(Blocker {
        holder: bytes(field(value, "holder")?)?.to_vec(),
        held: time(value, "held-ms")?,
        ago: time(value, "turned-away-ms")?,
    })
}
