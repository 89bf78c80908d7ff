//! The failures that the client itself detects on a node, for callers that treat them differently.

/// The kind of a failure on one node, as returned by [`NodeError::kind`](crate::NodeError::kind) and
/// [`NoAnswer::kind`](crate::admin::NoAnswer::kind).
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
#[non_exhaustive]
pub enum CauseKind {
    /// A sentinel rejected the client's credentials, and no other sentinel named the primary.
    SentinelLogin,
    /// The request timed out waiting for DNS. The lookup continues, so a retry may succeed.
    SlowLookup,
    /// The request timed out waiting for a connection.
    ConnectTimeout,
    /// The request timed out waiting for its reply.
    ReplyTimeout,
    /// Some slots of the cluster have no server, or the address is not that of a cluster.
    UnservedSlots,
    /// The server replied with an error that is not valid UTF-8, as it can when it quotes a binary lock name.
    UnreadableError,
    /// Any other failure, such as an error from the server or the operating system.
    Other,
}

// A cause passes through the protocol and the log as text. Each message is built from the constant that identifies it.
pub(crate) const NO_PRIMARY: &str = "no primary";
pub(crate) const SLOW_LOOKUP: &str = "the DNS lookup of its host takes longer than";
pub(crate) const NO_CONNECTION: &str = "no connection within";
pub(crate) const NO_ANSWER: &str = "no answer within";
pub(crate) const UNSERVED_SLOTS: &str = "the cluster names no servers for some of its slots";
/// Stands in for an error that redis-rs discards as invalid UTF-8. Unknown-command and ACL errors can quote a binary lock name.
pub(crate) const UNREADABLE_ERROR: &str = "the server's error message is not UTF-8";

impl CauseKind {
    /// A cause that lists several sentinels has the first of these kinds that applies to any of them.
    pub(crate) fn of(cause: &str) -> Self {
        // The server writes "Authentication required", and redis-rs "authentication failed".
        if cause.contains(&format!("{NO_PRIMARY} \"")) && cause.contains("uthentication") {
            return Self::SentinelLogin;
        }
        let kinds = [
            (NO_CONNECTION, Self::ConnectTimeout),
            (NO_ANSWER, Self::ReplyTimeout),
            (SLOW_LOOKUP, Self::SlowLookup),
            (UNSERVED_SLOTS, Self::UnservedSlots),
            (UNREADABLE_ERROR, Self::UnreadableError),
        ];
        kinds.into_iter().find(|(words, _)| cause.contains(words)).map_or(Self::Other, |(_, kind)| kind)
    }
}
