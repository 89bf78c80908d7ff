//! What is known about a lease outside the keyspace, and how stand-ins are named.

use crate::clock::Instant;
use crate::event::Lease;
use crate::ids::Mode;
use crate::lock::Holder;
use crate::owner::{Form, OwnerName, padded};

const PREFIX: &[u8] = b"stand-in/";
const DIGITS: usize = 16;

/// The prefix, and the ID of the real holder in hex.
pub(crate) type StandInName = [u8; PREFIX.len() + DIGITS];

/// The latest state of one owner's lease of a lock.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Memo {
    /// An even hash of the holder's name. A stand-in has its real holder's plus one, so it keeps its name in a second crash.
    pub owner: u64,
    /// The holder's token.
    pub token: u64,
    /// When the grant was made. It tells two leases of one owner apart.
    pub since: Instant,
    /// Has ended if the holder has left.
    pub lease: Lease,
    /// `None` if the lease was broken. That is noted until it would have ended, because a snapshot may still have it.
    pub mode: Option<Mode>,
}

impl Memo {
    /// The memo of a holder.
    #[must_use]
    pub fn of(&Holder { owner, token, mode, since, lease }: &Holder<'_>) -> Self {
        Self { owner: owner_id(owner), token, since, lease, mode: Some(mode) }
    }

    /// A memo whose time of grant was not stored. It gets one that is in the past, and differs between a lock's leases.
    pub(super) fn stored(owner: u64, token: u64, lease: Lease, mode: Option<Mode>) -> Self {
        Self { owner, token, since: Instant::default().minus_us(token), lease, mode }
    }

    /// The same memo after its holder has left.
    pub(crate) const fn ended(self) -> Self {
        Self { lease: Lease { ends: self.since, length_ms: 0 }, ..self }
    }
}

/// See [`Memo::owner`].
pub(crate) fn owner_id(owner: OwnerName<'_>) -> u64 {
    let name = owner.bytes();
    let digits = name.strip_prefix(PREFIX).filter(|digits| digits.len() == DIGITS);
    match digits.and_then(|digits| u64::from_str_radix(str::from_utf8(digits).ok()?, 16).ok()) {
        Some(real_holder) => real_holder | 1,
        None => hash(0, &name) & !1,
    }
}

pub(crate) fn is_stand_in(owner: OwnerName<'_>) -> bool {
    matches!(owner.0, Form::Long(name) if name.starts_with(PREFIX))
}

/// The name of the stand-in for the owner with this ID.
pub(crate) fn stand_in(owner: u64) -> StandInName {
    let mut name: StandInName = padded(PREFIX);
    for (at, digit) in name.iter_mut().rev().take(DIGITS).enumerate() {
        let value = ((owner & !1) >> (4 * at)) as u8 & 15;
        *digit = value + if value < 10 { b'0' } else { b'a' - 10 };
    }
    name
}

/// Part of the file's format, so it must never change.
#[must_use]
pub fn hash(seed: u64, bytes: &[u8]) -> u64 {
    let mix = |hash: u64, word: u64| {
        let product = u128::from(hash ^ word ^ 0x2545_f491_4f6c_dd1d) * 0x9e37_79b9_7f4a_7c15;
        product as u64 ^ (product >> 64) as u64
    };
    let (words, rest) = bytes.as_chunks();
    let hash = words.iter().fold(mix(0, seed), |hash, word| mix(hash, u64::from_le_bytes(*word)));
    mix(hash, rest.iter().fold(1, |word, byte| word << 8 | u64::from(*byte)))
}
