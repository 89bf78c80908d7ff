//! Why a request is refused, and the error line for each reason.

use alloc::format;
use alloc::string::String;

use crate::ids::{Mode, Token};
use crate::limits;
use crate::replicas::Pause;
use crate::text::quoted;

/// Why a request is refused. A refused request changes nothing and uses up no token.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Refusal {
    /// An argument is unknown, repeated, or in conflict with another. Holds the quoted argument.
    Unexpected(String),
    /// An option lacks its value.
    WithoutValue(&'static str),
    /// A request has both `SHARED` and `LIMIT`.
    SharedWithLimit,
    /// Too few or too many words. Holds the command's name, in lower case.
    WrongArity(&'static str),
    /// A number is not a plain decimal integer, or outside its range.
    BadNumber {
        /// The argument's name.
        what: &'static str,
        /// Lowest value allowed.
        min: u64,
        /// Highest value allowed.
        max: u64,
    },
    /// The ttl is below `lockfence.min-ttl-ms`: it was probably meant in seconds.
    TtlTooShort {
        /// Lowest value allowed.
        min: u64,
    },
    /// The owner is empty or too long.
    BadOwner,
    /// The owner holds the lock already, in another mode.
    HeldInOtherMode(Mode),
    /// A holder is to get the name of another holder.
    NewOwnerHolds,
    /// The lock has [`limits::HOLDERS_MAX`] readers.
    TooManyReaders,
    /// `MINTOKEN` is too far ahead of the server's clock.
    MinTokenTooFarAhead {
        /// The token asked for.
        min_token: Token,
        /// The highest that would be accepted now.
        highest: u64,
    },
    /// The lock has issued the highest token there is.
    Exhausted,
    /// The server grants no locks yet, because the quarantine after its start or promotion has not ended.
    Quarantine {
        /// Milliseconds until grants are made again.
        left_ms: u64,
    },
    /// The replicas cannot confirm a reply now.
    Paused(Pause),
    /// The token is below the counter and no live holder has it.
    Stale {
        /// The token that was presented.
        token: Token,
        /// The counter of the lock or fence.
        counter: u64,
        /// Which of the two it is.
        kind: RecordKind,
    },
    /// The token's lease has ended, and a restart, failover or migration may have lost a later grant.
    FromBeforeStart(Token),
    /// The server has missed changes of locks or fences.
    Incomplete,
    /// The token is above the lock's counter.
    NeverIssued(Token),
    /// The key holds neither a lock nor a fence.
    NoRecord,
    /// Too many requests wait already.
    QueueFull {
        /// The setting that limits them.
        setting: &'static str,
        /// Its value.
        limit: u64,
    },
}

/// The kind of record that a token is compared with.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RecordKind {
    /// A lock: it issued the token.
    Lock,
    /// A fence: it has seen tokens issued elsewhere.
    Fence,
}

impl RecordKind {
    const fn name(self) -> &'static str {
        match self {
            Self::Lock => "lock",
            Self::Fence => "fence",
        }
    }
}

impl Refusal {
    /// The error line, without the leading `-`: a code in capitals, then a sentence. `key` is the lock or fence that
    /// the request named.
    #[must_use]
    pub fn line(&self, key: &[u8]) -> String {
        match self {
            Self::Unexpected(word) => format!("ERR unexpected argument {word}"),
            Self::WithoutValue(name) => format!("ERR option {name} needs a value"),
            Self::SharedWithLimit => String::from("ERR SHARED and LIMIT exclude each other: use only one"),
            Self::WrongArity(command) => format!("ERR wrong number of arguments for '{command}' command"),
            Self::BadNumber { what, min, max } => {
                format!("ERR {what} must be a decimal integer from {min} to {max}")
            }
            Self::TtlTooShort { min } => format!("ERR ttl-ms must be at least {min} (milliseconds)"),
            Self::BadOwner => format!("ERR owner must be 1 to {} bytes", limits::OWNER_BYTES_MAX),
            Self::HeldInOtherMode(mode) => {
                format!("ERR this owner already holds lock {} in mode {}", quoted(key), mode.name())
            }
            Self::NewOwnerHolds => format!("ERR the new owner is another holder of lock {}", quoted(key)),
            Self::TooManyReaders => {
                format!("ERR lock {} has reached the limit of {} readers", quoted(key), limits::HOLDERS_MAX)
            }
            Self::MinTokenTooFarAhead { min_token, highest } => format!(
                "ERR MINTOKEN {} is too far ahead: the highest accepted now is {highest}",
                min_token.get()
            ),
            Self::Exhausted => {
                format!("EXHAUSTED lock {} has issued the highest token, {}", quoted(key), limits::TOKEN_MAX)
            }
            Self::Quarantine { left_ms } => {
                format!("QUARANTINE this server grants no locks for another {left_ms} ms")
            }
            Self::Paused(pause) => format!("NOREPLICAS {pause}"),
            Self::Stale { token, counter, kind } => {
                format!(
                    "FENCED token {} is stale: {} {} is at {counter}",
                    token.get(),
                    kind.name(),
                    quoted(key)
                )
            }
            Self::FromBeforeStart(token) => format!(
                "FENCED token {} is stale: its lease has ended, and lock {} has been through a restart, failover or move",
                token.get(),
                quoted(key)
            ),
            Self::Incomplete => String::from(
                "INCOMPLETE this server could not apply all changes of locks from its AOF or its primary; its log has the remedy",
            ),
            Self::NeverIssued(token) => {
                format!("FENCED token {} was never issued by lock {}", token.get(), quoted(key))
            }
            Self::NoRecord => format!("FENCED there is no lock or fence {}", quoted(key)),
            Self::QueueFull { setting, limit } => {
                format!("QUEUEFULL too many requests wait: {setting} is {limit}")
            }
        }
    }
}
