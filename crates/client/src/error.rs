//! What can go wrong, and what to do about it.

use std::fmt;
use std::path::PathBuf;
use std::time::Duration;

use lockfence_core::limits;
use lockfence_quorum::{CauseKind, Owner};

use crate::cause::{self, Cause};

/// Longest client name: an owner consists of it, a slash and 32 digits.
pub(crate) const NAME_BYTES_MAX: usize = limits::OWNER_BYTES_MAX - 33;

/// An error from a lock operation or a fenced command.
#[derive(Clone, Debug, thiserror::Error)]
#[non_exhaustive]
pub enum Error {
    /// The lock is taken, and the options allowed no wait.
    #[error("the lock {} is held by {}; it becomes free within {retry_after:?} unless it is renewed", quoted(.name), holder(.by))]
    Held {
        /// The lock's name.
        name: Vec<u8>,
        /// The current holder, if known.
        by: Option<Owner>,
        /// The time until the holder's lease expires, unless it is renewed.
        retry_after: Duration,
    },
    /// The lock was still taken when the wait timed out.
    #[error("the lock {} was not free in time; it is held by {}", quoted(.name), holder(.by))]
    TimedOut {
        /// The lock's name.
        name: Vec<u8>,
        /// The current holder, if known.
        by: Option<Owner>,
    },
    /// The lock was lost. Stop working, because another client may hold it now.
    #[error("the lock was lost: {0}")]
    Lost(Lost),
    /// The server rejected the fencing token, usually because another client has since acquired the lock. Nothing was written.
    /// Stop working.
    #[error("fenced: {0}")]
    Fenced(String),
    /// The lock was granted but then released, because it did not reach [enough replicas](crate::Builder::min_replicas) or [the
    /// disk](crate::Builder::fsync) in time. You can retry.
    #[error(
        "granted, but acknowledged by {acknowledged} of {wanted} replicas{}",
        if *.on_disk == Some(false) { ", and not on the primary's disk" } else { "" }
    )]
    NotDurable {
        /// The number of replicas that acknowledged the grant.
        acknowledged: u64,
        /// The number of replicas required.
        wanted: u64,
        /// Whether the grant reached the primary's disk, or `None` if that was not required.
        on_disk: Option<bool>,
    },
    /// The server, or a majority of a quorum, is unavailable. Retry later.
    #[error("too few nodes are available: {}", list(.0))]
    NoQuorum(Vec<NodeError>),
    /// The servers rejected the request, and retrying will not help.
    ///
    /// Typical causes are failed authentication, a missing ACL permission, a database that does not exist, a key that holds other
    /// data, or a server without the module.
    #[error("refused, and trying again does not help: {}", list(.0))]
    RefusedByNodes(Vec<NodeError>),
    /// A command was sent but not confirmed. It may have run, or may still run.
    ///
    /// Retry a [fenced command](crate::Fenced) only if it is idempotent. Otherwise, release the lock and acquire it again, so
    /// that a delayed write is rejected. Then read through the fence, with the new token, to see whether the command ran.
    ///
    /// After `acquire`, do not start the work, but acquire the lock again. Any lease that was granted is released in the
    /// background or expires. On a quorum, `acquire` returns [`Self::NoQuorum`] instead.
    #[error("the request was sent, but its outcome is unknown: {0}")]
    Indeterminate(Cause),
    /// The server is unreachable, or rejected the command for a reason other than the token, or the client has too many acquires
    /// under way. The command had no effect. [`Self::is_retryable`] tells these cases apart.
    #[error("the request was not carried out: {0}")]
    Refused(Cause),
    /// A command in a [`Transaction`](crate::Transaction) failed. The commands before it have run, and those after it have not.
    /// The other libraries call this `PartlyApplied`.
    #[doc(alias = "PartlyApplied")]
    #[error("the transaction is incomplete: {0}")]
    Incomplete(String),
    /// The command of [`Fenced::read`](crate::Fenced::read) or [`Fenced::query`](crate::Fenced::query) **has run**, but its reply
    /// does not convert to the requested type.
    #[error("the command has run, but its reply has another type: {0}")]
    UnexpectedReply(String),
    /// A setting or argument is invalid.
    #[error(transparent)]
    Config(#[from] ConfigError),
}

impl Error {
    /// Returns `true` if another client holds the lock: the error is [`Self::Held`] or [`Self::TimedOut`].
    ///
    /// Skip your work only after such an error, or a broken server will skip every job.
    #[must_use]
    pub const fn is_busy(&self) -> bool {
        matches!(self, Self::Held { .. } | Self::TimedOut { .. })
    }

    /// Returns `true` if the call that failed may succeed after a pause, and is safe to repeat. This says nothing about earlier
    /// calls: do not repeat a whole job whose first writes have succeeded.
    ///
    /// | error | retryable |
    /// |---|---|
    /// | [`Held`](Self::Held), [`TimedOut`](Self::TimedOut) | Yes. The holder may release the lock. |
    /// | [`NoQuorum`](Self::NoQuorum), [`NotDurable`](Self::NotDurable) | Yes. The servers may recover. |
    /// | [`Refused`](Self::Refused) | Yes if the server is unreachable or refuses for now, as while it lacks replicas, or if the client has too many acquires under way. No if the command or the login is at fault, as with `WRONGTYPE` or `NOPERM`. |
    /// | [`Indeterminate`](Self::Indeterminate) | Yes after a request for the lock itself, such as `acquire` or `resume`. **No after a fenced command or a transaction**, which could run twice. |
    /// | [`Incomplete`](Self::Incomplete), [`UnexpectedReply`](Self::UnexpectedReply) | No. Commands have already run. |
    /// | [`Lost`](Self::Lost), [`Fenced`](Self::Fenced) | No. Stop the work. To start over, acquire the lock again and read the data again. |
    /// | [`RefusedByNodes`](Self::RefusedByNodes), [`Config`](Self::Config) | No. Someone must correct the setup. |
    #[must_use]
    pub const fn is_retryable(&self) -> bool {
        match self {
            Self::Held { .. } | Self::TimedOut { .. } | Self::NoQuorum(_) | Self::NotDurable { .. } => true,
            Self::Refused(cause) | Self::Indeterminate(cause) => cause.is_retryable,
            Self::Incomplete(_)
            | Self::UnexpectedReply(_)
            | Self::Lost(_)
            | Self::Fenced(_)
            | Self::RefusedByNodes(_)
            | Self::Config(_) => false,
        }
    }
}

/// The reason why a lock is no longer held.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Lost {
    /// The lease expired because the process stalled, or renewal is off.
    Expired,
    /// The servers no longer have the lease: it expired there, someone broke the lock or deleted its key, or the servers
    /// restarted or failed over.
    Broken(Vec<NodeError>),
    /// The lease expired because the server, or a majority of a quorum, was unreachable or rejected the renewals.
    NoQuorum(Vec<NodeError>),
    /// Your application released or detached the lock, or this process is a forked child of its holder.
    Released,
    /// The lock reached its [`max_hold`](crate::Options::max_hold) limit.
    HeldTooLong,
}

impl Lost {
    /// Returns the per-node errors behind [`Self::Broken`] or [`Self::NoQuorum`], and an empty slice for other reasons.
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
                f.write_str("the lease expired: this program stalled, or renewal is off")
            }
            Self::Broken(_) => f.write_str(
                "the server no longer has its lease: it expired or was broken, or the server restarted or failed over",
            ),
            Self::NoQuorum(_) => f.write_str("too few nodes renewed it"),
            Self::Released => f.write_str("released"),
            Self::HeldTooLong => f.write_str("held for as long as allowed"),
        }?;
        if self.nodes().is_empty() { Ok(()) } else { write!(f, ": {}", list(self.nodes())) }
    }
}

impl std::error::Error for Lost {}

/// The reason why a request failed on one node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct NodeError {
    /// The node's address, without its password.
    pub node: String,
    /// A description of the failure.
    pub cause: String,
    kinds: Vec<CauseKind>,
}

impl NodeError {
    /// Creates the error of `node` from a message or a [`NoAnswer`](crate::admin::NoAnswer).
    pub fn new(node: impl Into<String>, cause: impl Into<Cause>) -> Self {
        let Cause { text, kinds, .. } = cause.into();
        Self { node: node.into(), cause: text, kinds }
    }

    /// Returns the kind of the failure.
    #[must_use]
    pub fn kind(&self) -> CauseKind {
        cause::first(&self.kinds)
    }

    /// Returns all kinds that apply, in order. Sentinels can each fail for a different reason.
    #[must_use]
    pub fn kinds(&self) -> &[CauseKind] {
        &self.kinds
    }

    /// Returns `true` if the request timed out waiting for DNS. The lookup continues, so a retry may succeed.
    #[must_use]
    pub fn is_slow_lookup(&self) -> bool {
        self.kinds.contains(&CauseKind::SlowLookup)
    }

    /// Returns `true` if the node is reachable, but its fencing tokens are too far from those of another node in the quorum.
    #[must_use]
    pub fn is_token_gap(&self) -> bool {
        self.kinds.contains(&CauseKind::TokenGap)
    }
}

impl fmt::Display for NodeError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}: {}", self.node, self.cause)
    }
}

/// An invalid setting or argument.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum ConfigError {
    /// No node was added to the builder.
    #[error("no node is configured")]
    NoNodes,
    /// A node's address is invalid.
    #[error("node {node:?}: {cause}")]
    BadNode {
        /// The address, without its password.
        node: String,
        /// Why the address is invalid.
        cause: String,
    },
    /// Two nodes have the same address and database, which would give one server two votes in the quorum.
    #[error("node {0} is given twice: one server would have two votes")]
    SameNodeTwice(String),
    /// Two addresses lead to the same server, which would give it two votes in the quorum. `acquire` detects this when it
    /// connects, by comparing each server's `run_id`.
    #[error("node {node} leads to the same server as {other}: one server would have two votes")]
    OneServerTwice {
        /// One of the two addresses.
        node: String,
        /// The other address.
        other: String,
    },
    /// A duration is out of range.
    #[error("{what} must be from {least:?} to {most:?}, not {time:?}")]
    BadTime {
        /// The name of the setting.
        what: &'static str,
        /// The rejected value.
        time: Duration,
        /// The minimum allowed value.
        least: Duration,
        /// The maximum allowed value.
        most: Duration,
    },
    /// You tried to read or write data on a quorum of servers, which stores only locks. Use [`Held::fence`](crate::Held::fence)
    /// with another server.
    #[error("a quorum of {nodes} nodes holds locks, not data: fence writes on the server where the data is")]
    DataOnQuorum {
        /// The number of nodes in the quorum.
        nodes: usize,
    },
    /// `min_replicas` and `fsync` do not work with a quorum.
    #[error(
        "min_replicas and fsync work with one node, not with {nodes}: for a quorum, set appendfsync always or \
         lockfence.quarantine-ms at each node"
    )]
    DurableQuorum {
        /// The number of nodes in the quorum.
        nodes: usize,
    },
    /// The client's [name](crate::Builder::name) is longer than 479 bytes.
    #[error("the client's name must be at most {NAME_BYTES_MAX} bytes, not {0}")]
    BadName(usize),
    /// A lock's name is empty, or `acquire_all` was given no names.
    #[error("a lock needs a name")]
    NoLockName,
    /// The argument of [`Options::limit`](crate::Options::limit) is not between 1 and 1,000,000.
    #[error("the limit must be from 1 to {max} holders, not {0}", max = limits::HOLDERS_MAX)]
    BadLimit(u32),
    /// A semaphore was requested on a quorum, which cannot enforce its limit. Use a single server, Sentinel or a cluster.
    #[error("a quorum cannot enforce a limit: use one server for semaphores")]
    LimitOnQuorum {
        /// The number of nodes in the quorum.
        nodes: usize,
    },
    /// `fence` was called on a shared lock or semaphore. A fence accepts only the newest token, so it would reject the other
    /// holders. Keep the data on the same server as the lock, and use [`Held::fence_here`](crate::Held::fence_here).
    #[error("a {mode} lock cannot have a separate fence: use fence_here")]
    FenceNotExclusive {
        /// The lock's mode.
        mode: &'static str,
    },
    /// The string for [`resume`](crate::Lockfence::resume) is damaged, or is not from `detach`.
    #[error("not the string of a detached lock: {0}")]
    BadDetached(&'static str),
    /// The lock cannot be resumed, because the client that detached it has a different number of nodes.
    #[error("the lock was taken on {taken_on} nodes, but this client has {nodes}")]
    DetachedElsewhere {
        /// The node count of the client that detached the lock.
        taken_on: usize,
        /// The node count of this client.
        nodes: usize,
    },
    /// [`max_hold`](crate::Options::max_hold) is shorter than 1 ms.
    #[error("max_hold must be at least 1 ms, not {0:?}")]
    BadMaxHold(Duration),
    /// [`ack_timeout`](crate::Builder::ack_timeout) is not between 1 ms and a sixth of the TTL.
    #[error("the time to acknowledge must be from 1 ms to a sixth of the ttl ({ttl:?}), not {timeout:?}")]
    BadAckTimeout {
        /// The timeout.
        timeout: Duration,
        /// The client's TTL.
        ttl: Duration,
    },
    /// A file passed to `Builder::tls_files` cannot be read.
    #[error("cannot read {}: {cause}", .file.display())]
    UnreadableFile {
        /// The file.
        file: PathBuf,
        /// The operating system's error message.
        cause: String,
    },
}

fn quoted(name: &[u8]) -> String {
    str::from_utf8(name).map_or_else(|_| format!("\"{}\"", name.escape_ascii()), |name| format!("{name:?}"))
}

fn holder(owner: &Option<Owner>) -> String {
    owner.as_ref().map_or_else(|| "another client".to_owned(), Owner::to_string)
}

pub(crate) fn list(nodes: &[NodeError]) -> String {
    nodes.iter().map(NodeError::to_string).collect::<Vec<_>>().join("; ")
}
