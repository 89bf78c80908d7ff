//! What can go wrong, and what to do about it.

use std::fmt;
use std::path::PathBuf;
use std::time::Duration;

use lockfence_core::limits;

use crate::owner::Owner;
use crate::quorum;

/// Longest client name: an owner consists of it, a slash and 32 digits.
pub(crate) const NAME_BYTES_MAX: usize = limits::OWNER_BYTES_MAX - 33;

/// A [`NodeError`] knows its kind by its words. A field for the kind would break programs that build that struct.
pub(crate) const SLOW_LOOKUP: &str = "the DNS lookup of its host takes longer than";

/// Why a lock was not acquired, or a fenced command not carried out.
#[derive(Clone, Debug, thiserror::Error)]
#[non_exhaustive]
pub enum Error {
    /// Another client has the lock, and waiting was not asked for. Try again after `retry_after`, or wait.
    #[error("the lock is held by {}; it becomes free within {retry_after:?} unless it is renewed", name(.by))]
    Held {
        /// The holder, as it named itself.
        by: Option<Owner>,
        /// When its lease expires, if it is not renewed.
        retry_after: Duration,
    },
    /// Another client had the lock until the wait timed out.
    #[error("the lock was not free in time; it is held by {}", name(.by))]
    TimedOut {
        /// The holder, as it named itself.
        by: Option<Owner>,
    },
    /// The lock was held and is lost. Stop the work: another client may have begun it.
    #[error("the lock was lost: {0}")]
    Lost(Lost),
    /// A write was refused because its token is stale: another client has, or had, the lock since. Nothing was written.
    /// Stop the work.
    #[error("fenced: {0}")]
    Fenced(String),
    /// The lock was granted, but too few replicas ([`min_replicas`](crate::Builder::min_replicas)) or not the disk
    /// ([`fsync`](crate::Builder::fsync)) acknowledged it, so it was released. Try again when the replicas have caught up.
    #[error(
        "granted, but acknowledged by {acknowledged} of {wanted} replicas{}",
        if *.on_disk == Some(false) { ", and not on the primary's disk" } else { "" }
    )]
    NotDurable {
        /// How many replicas have it.
        acknowledged: u64,
        /// How many must.
        wanted: u64,
        /// Whether it is on the primary's disk; `None` if that was not asked for.
        on_disk: Option<bool>,
    },
    /// Too few nodes answered. Try again when they are up.
    #[error("too few nodes are available: {}", list(.0))]
    NoQuorum(Vec<NodeError>),
    /// A majority of the nodes refuses the request, and would refuse it again: the user has no permission or cannot log in,
    /// the database does not exist, the key is not a lock, the server does not have the module … Trying again does not help.
    #[error("refused, and trying again does not help: {}", list(.0))]
    RefusedByNodes(Vec<NodeError>),
    /// A command was sent and its outcome is unknown: it may have been carried out, or still be.
    ///
    /// From [`Fenced`](crate::Fenced): read what is there before you repeat it: an `INCRBY` can count twice.
    ///
    /// From `acquire`, on one node: the lock may have been granted. Do *not* begin the work. The client releases it in the
    /// background, and it expires with its lease at the latest. Just ask again. (A quorum reports [`Self::NoQuorum`].)
    #[error("the request was sent, but its outcome is unknown: {0}")]
    Indeterminate(String),
    /// The server cannot be reached, or refused a command for a reason other than the lock. Nothing was done.
    #[error("the request was not carried out: {0}")]
    Refused(String),
    /// A command of a [`Transaction`](crate::Transaction) failed. Those before it have run, and those after it have not.
    /// The other libraries call this `PartlyApplied`.
    #[doc(alias = "PartlyApplied")]
    #[error("the transaction is incomplete: {0}")]
    Incomplete(String),
    /// The configuration cannot work.
    #[error(transparent)]
    Config(#[from] ConfigError),
}

/// Why a lock that was held is not held any more.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Lost {
    /// The lease expired: this program stalled for too long, synchronous work blocked its runtime, or renewal is off.
    Expired,
    /// Too few nodes still have the lease: the lock was broken, another client has it, the key was deleted, or nodes lost
    /// their data.
    Broken(Vec<NodeError>),
    /// Too few nodes renewed it: they did not answer, or refused.
    NoQuorum(Vec<NodeError>),
    /// This program released it, or its runtime has ended.
    Released,
    /// It was held for as long as [`max_hold`](crate::Options::max_hold) allows.
    HeldTooLong,
    /// Never reported.
    #[deprecated(note = "a lock that another client has is reported as `Broken`")]
    Taken {
        /// The holder.
        by: Owner,
    },
}

impl Lost {
    /// What each node that no longer has the lease says about it.
    #[must_use]
    pub fn nodes(&self) -> &[NodeError] {
        match self {
            Self::Broken(nodes) | Self::NoQuorum(nodes) => nodes,
            _ => &[],
        }
    }
}

impl fmt::Display for Lost {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Expired => {
                f.write_str("the lease expired: this program or its runtime stalled, or renewal is off")
            }
            Self::Broken(_) => f.write_str("the lock was broken, or another client has it"),
            Self::NoQuorum(_) => f.write_str("too few nodes renewed it"),
            Self::Released => f.write_str("released"),
            Self::HeldTooLong => f.write_str("held for as long as allowed"),
            #[expect(deprecated, reason = "it can still be made")]
            Self::Taken { by } => write!(f, "taken by {by}"),
        }?;
        if self.nodes().is_empty() { Ok(()) } else { write!(f, ": {}", list(self.nodes())) }
    }
}

impl std::error::Error for Lost {}

/// What one node says, or why it gave no answer.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct NodeError {
    /// The node, by host and port.
    pub node: String,
    /// What happened.
    pub cause: String,
}

impl NodeError {
    /// Whether DNS has not answered yet. The lookup goes on, so the next request may succeed.
    #[must_use]
    pub fn is_slow_lookup(&self) -> bool {
        self.cause.contains(SLOW_LOOKUP)
    }

    /// Whether the node answers, but its tokens and another node's are too far apart.
    #[must_use]
    pub fn is_token_gap(&self) -> bool {
        quorum::is_token_gap(&self.cause)
    }
}

impl fmt::Display for NodeError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}: {}", self.node, self.cause)
    }
}

/// A configuration that cannot work.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum ConfigError {
    /// There is no node.
    #[error("no node is configured")]
    NoNodes,
    /// A node's address cannot be read.
    #[error("node {node:?}: {cause}")]
    BadNode {
        /// What was given, without a password.
        node: String,
        /// What is wrong with it.
        cause: String,
    },
    /// Two nodes have the same address and database: one server would have two votes.
    #[error("node {0} is given twice: one server would have two votes")]
    SameNodeTwice(String),
    /// Two nodes have different addresses that lead to one server (by its `run_id`): it would have two votes. Found by
    /// `acquire`, when the nodes are connected to.
    #[error("node {node} leads to the same server as {other}: one server would have two votes")]
    OneServerTwice {
        /// The one.
        node: String,
        /// The other.
        other: String,
    },
    /// A time is out of range.
    #[error("{what} must be from {least:?} to {most:?}, not {time:?}")]
    BadTime {
        /// Which time.
        what: &'static str,
        /// The time.
        time: Duration,
        /// The shortest that works.
        least: Duration,
        /// The longest that works.
        most: Duration,
    },
    /// A quorum cannot hold the data.
    #[error("a quorum of {nodes} nodes holds locks, not data: fence writes on the server where the data is")]
    DataOnQuorum {
        /// How many nodes there are.
        nodes: usize,
    },
    /// `min_replicas` and `fsync` do not work with a quorum.
    #[error(
        "min_replicas and fsync work with one node, not with {nodes}: for a quorum, set appendfsync always or \
         lockfence.quarantine-ms at each node"
    )]
    DurableQuorum {
        /// How many nodes there are.
        nodes: usize,
    },
    /// The client's name is too long for an owner.
    #[error("the client's name must be at most {NAME_BYTES_MAX} bytes, not {0}")]
    BadName(usize),
    /// A lock's name is empty.
    #[error("a lock needs a name")]
    NoLockName,
    /// The number of holders of [`Options::limit`](crate::Options::limit) is out of range.
    #[error("the limit must be from 1 to {max} holders, not {0}", max = limits::HOLDERS_MAX)]
    BadLimit(u32),
    /// A quorum cannot enforce a limit: two holders may have different majorities, so that more than the limit would hold the
    /// lock. Use one server (or sentinels, or a cluster) for semaphores.
    #[error("a quorum cannot enforce a limit: use one server for semaphores")]
    LimitOnQuorum {
        /// How many nodes there are.
        nodes: usize,
    },
    /// A lock with several holders cannot have a separate fence: each holder's token would shut out the others. Use
    /// [`Held::fence_here`](crate::Held::fence_here).
    #[error("a {mode} lock cannot have a separate fence: use fence_here")]
    FenceNotExclusive {
        /// The lock's mode.
        mode: &'static str,
    },
    /// The string for [`resume`](crate::Lockfence::resume) is damaged, or is not from `detach`.
    #[error("not the string of a detached lock: {0}")]
    BadDetached(&'static str),
    /// The lock was detached by a client with another number of nodes, so its majority is a different one.
    #[error("the lock was taken on {taken_on} nodes, but this client has {nodes}")]
    DetachedElsewhere {
        /// How many nodes the other client had.
        taken_on: usize,
        /// How many this one has.
        nodes: usize,
    },
    /// [`max_hold`](crate::Options::max_hold) is too short.
    #[error("max_hold must be at least 1 ms, not {0:?}")]
    BadMaxHold(Duration),
    /// [`ack_timeout`](crate::Builder::ack_timeout) is out of range.
    #[error("the time to acknowledge must be from 1 ms to a sixth of the ttl ({ttl:?}), not {timeout:?}")]
    BadAckTimeout {
        /// The timeout.
        timeout: Duration,
        /// The lease.
        ttl: Duration,
    },
    /// The slice of a wait is out of range.
    #[error("the slice of a wait must be from 100ms to 365 days, not {0:?}")]
    BadWaitSlice(Duration),
    /// A file of `Builder::tls_files` cannot be read.
    #[error("cannot read {}: {cause}", .file.display())]
    UnreadableFile {
        /// The file.
        file: PathBuf,
        /// What the system says.
        cause: String,
    },
    /// Never returned.
    #[deprecated(note = "reported as `BadTime`")]
    #[error("the ttl {0:?} is out of range")]
    BadTtl(Duration),
    /// Never returned.
    #[deprecated(note = "reported as `BadTime`")]
    #[error("the time for a fenced command {0:?} is out of range")]
    BadFenceTimeout(Duration),
    /// Never returned.
    #[deprecated(note = "reported as `BadTime`")]
    #[error("the node timeout {timeout:?} is out of range for the ttl {ttl:?}")]
    BadNodeTimeout {
        /// The timeout.
        timeout: Duration,
        /// The lease.
        ttl: Duration,
    },
}

fn name(owner: &Option<Owner>) -> String {
    owner.as_ref().map_or_else(|| "another client".to_owned(), Owner::to_string)
}

fn list(nodes: &[NodeError]) -> String {
    nodes.iter().map(NodeError::to_string).collect::<Vec<_>>().join("; ")
}
