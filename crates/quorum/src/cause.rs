//! What caused a failure. The place that makes a [`Failure`](crate::Failure) says so, and nothing reads it from the text later.

/// The kind of a failure on one node, as returned by `NodeError::kind`, `NoAnswer::kind` and `Cause::kind`.
///
/// If several kinds apply, as when sentinels fail for different reasons, those methods return the first in this order.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
#[non_exhaustive]
pub enum CauseKind {
    /// A sentinel rejected the client's credentials, and no other sentinel named the primary.
    SentinelLogin,
    /// The request timed out waiting for a connection.
    ConnectTimeout,
    /// The request timed out waiting for its reply.
    ReplyTimeout,
    /// The request timed out waiting for DNS. The lookup continues, so a retry may succeed.
    SlowLookup,
    /// Some slots of the cluster have no server, or the address is not that of a cluster.
    UnservedSlots,
    /// The server replied with an error that is not valid UTF-8, as it can when it quotes a binary lock name.
    UnreadableError,

    /// The server was named as a sentinel, but is not one.
    NotASentinel,
    /// The server cannot wait for its disk: it has no AOF, or is too old for `WAITAOF`.
    NoAof,
    /// The server does not know `SCAN`.
    NoScan,
    /// The server does not know `SELECT`.
    NoSelect,
    /// The server does not know the command, usually because it lacks the module.
    UnknownCommand,
    /// The server requires a login.
    LoginRequired,
    /// The server rejected the user or password.
    LoginFailed,
    /// The ACL user may not run the command.
    ForbiddenCommand,
    /// The ACL user may not access the key.
    ForbiddenKey,
    /// The server is a replica.
    Replica,
    /// The key holds another type of data.
    WrongType,
    /// Another server of the cluster has the key.
    Moved,
    /// The server is running a slow script.
    SlowScript,
    /// The server runs, but refuses for now: for example, it is loading, in quarantine, out of memory or short of replicas.
    Paused,
    /// The server has too many clients.
    Crowded,
    /// The lock's queue is full, or the server has dropped it together with the database.
    NotQueued,
    /// The key's slot, or the role of the primary, is moving to another server.
    Moving,
    /// The server does not allow that TTL.
    BadTtl,
    /// The command has run, but the replicas have not confirmed it.
    Unconfirmed,
    /// The server replied with an error that has no kind of its own.
    Rejected,
    /// The node is reachable, but its fencing tokens are too far from those of another node in the quorum.
    TokenGap,

    /// Nothing listens on the port.
    ConnectionRefused,
    /// The lookup of the host name failed.
    UnknownHost,
    /// The server does not use TLS.
    NoTls,
    /// The server's certificate has no alternative names.
    CertificateWithoutNames,
    /// The server's certificate is for another name.
    CertificateName,
    /// The server's certificate has expired, or is not valid yet.
    CertificateDates,
    /// The server's certificate is not meant for servers.
    CertificatePurpose,
    /// The server's certificate is signed with an unsupported algorithm.
    CertificateSignature,
    /// The server's certificate has an unsupported critical extension.
    CertificateExtension,
    /// OpenSSL rejects the server's certificate for another reason.
    CertificateRejected,
    /// The server's certificate is invalid for another reason, usually because its authority is unknown.
    CertificateUntrusted,
    /// The server does not trust the client's certificate.
    ClientCertificateUntrusted,
    /// The server ended the TLS handshake without saying why.
    TlsHandshake,
    /// The server requires a client certificate.
    ClientCertificateRequired,
    /// The server closed the connection.
    Closed,

    /// Any other failure.
    Other,
}

impl CauseKind {
    /// Returns `true` if the server does not know the command, whichever that was.
    #[must_use]
    pub const fn is_unknown_command(self) -> bool {
        matches!(self, Self::UnknownCommand | Self::NotASentinel | Self::NoScan | Self::NoSelect)
    }

    /// Returns the remedy that the library adds to messages of this kind, if it has one.
    #[must_use]
    pub const fn hint(self) -> Option<&'static str> {
        macro_rules! load_the_module {
            () => {
                "load the lockfence module into this server, which must be Redis 7.0.5 or later, or Valkey"
            };
        }
        Some(match self {
            Self::UnknownCommand => load_the_module!(),
            Self::UnreadableError => concat!(load_the_module!(), "; or allow the key with ACL SETUSER"),
            Self::WrongType => "this key holds other data: choose another name for the lock",
            // The server's own reason for closing a new connection does not reach the client.
            Self::Closed => {
                "check the server's maxclients and protected-mode; rediss:// uses TLS, redis:// does not"
            }
            _ => return None,
        })
    }
}
