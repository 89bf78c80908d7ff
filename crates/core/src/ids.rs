//! Owners, tokens, modes and the hashes of names.

use crate::hash::hash;
use crate::limits;

/// Names one acquisition of a lock: 1 to 512 opaque bytes.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Owner<'a>(&'a [u8]);

impl<'a> Owner<'a> {
    /// `bytes` as an owner; `None` when empty or longer than 512 bytes.
    #[must_use]
    pub const fn new(bytes: &'a [u8]) -> Option<Self> {
        if bytes.is_empty() || bytes.len() > limits::OWNER_BYTES_MAX { None } else { Some(Self(bytes)) }
    }

    /// The bytes.
    #[must_use]
    pub const fn bytes(self) -> &'a [u8] {
        self.0
    }
}

/// A fencing token: 1 to 2^53-1.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Token(u64);

impl Token {
    /// `number` as a token; `None` outside 1 to 2^53-1.
    #[must_use]
    pub const fn new(number: u64) -> Option<Self> {
        if number == 0 || number > limits::TOKEN_MAX { None } else { Some(Self(number)) }
    }

    /// The number.
    #[must_use]
    pub const fn get(self) -> u64 {
        self.0
    }
}

/// The hash of a lock's name. It gives names an order in which a number can mark a place.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct NameHash(pub(crate) u64);

impl NameHash {
    /// Leaves room for the rest of a cursor in a signed 64-bit number.
    pub(crate) const BITS: u32 = 61;
    pub(crate) const FIRST: Self = Self(0);

    pub(crate) fn of(name: &[u8]) -> Self {
        Self(hash(0, name) >> (u64::BITS - Self::BITS))
    }
}

/// How many may hold a lock at once.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Mode {
    /// One holder.
    #[default]
    Exclusive,
    /// Many holders at once, but never together with an exclusive holder.
    Shared,
    /// A semaphore: up to this many holders.
    Limit(u32),
}

impl Mode {
    /// The mode's name, as commands and replies spell it.
    #[must_use]
    pub const fn name(self) -> &'static str {
        match self {
            Self::Exclusive => "exclusive",
            Self::Shared => "shared",
            Self::Limit(_) => "limit",
        }
    }

    /// Whether both modes are the same variant, ignoring the `n` of `LIMIT n`.
    #[must_use]
    pub const fn same_kind(self, other: Self) -> bool {
        matches!(
            (self, other),
            (Self::Exclusive, Self::Exclusive)
                | (Self::Shared, Self::Shared)
                | (Self::Limit(_), Self::Limit(_))
        )
    }

    /// How many of `live` holders in mode `present` must leave before a request of this mode fits.
    #[must_use]
    pub const fn must_leave(self, present: Self, live: usize) -> usize {
        let capacity = match self {
            Self::Limit(n) => n as usize,
            Self::Shared => limits::HOLDERS_MAX as usize,
            Self::Exclusive => 1,
        };
        if self.same_kind(present) { (live + 1).saturating_sub(capacity) } else { live }
    }
}
