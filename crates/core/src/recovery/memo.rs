//! What is known about a lease outside the keyspace, and how stand-ins are named.

use core::ops::Deref;

use crate::clock::Instant;
use crate::event::Lease;
use crate::hash::hash;
use crate::ids::Mode;
use crate::lock::Holder;
use crate::owner::{FINISHED, Form, OwnerName, padded};

const PREFIX: &[u8] = b"stand-in/";
const DIGITS: usize = 16;

/// The mark of a finished job if the real holder has it, the prefix, and the ID of the real holder in hex.
#[derive(Clone, Copy, Debug)]
pub(crate) struct StandInName {
    with_mark: [u8; FINISHED.len() + PREFIX.len() + DIGITS],
    is_finished: bool,
}

impl StandInName {
    /// The name of this owner's stand-in.
    pub(crate) fn of(owner: OwnerName<'_>) -> Self {
        Self::new(owner_id(owner), owner.is_finished())
    }

    /// The name of the stand-in for the owner with this ID.
    pub(crate) fn new(owner: u64, is_finished: bool) -> Self {
        let mut with_mark: [u8; FINISHED.len() + PREFIX.len() + DIGITS] = padded(FINISHED);
        with_mark.iter_mut().skip(FINISHED.len()).zip(PREFIX).for_each(|(to, from)| *to = *from);
        for (at, digit) in with_mark.iter_mut().rev().take(DIGITS).enumerate() {
            let value = ((owner & !1) >> (4 * at)) as u8 & 15;
            *digit = value + if value < 10 { b'0' } else { b'a' - 10 };
        }
        Self { with_mark, is_finished }
    }
}

impl Deref for StandInName {
    type Target = [u8];

    fn deref(&self) -> &[u8] {
        if self.is_finished { &self.with_mark } else { self.with_mark.split_at(FINISHED.len()).1 }
    }
}

/// The latest state of one owner's lease of a lock.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Memo {
    /// An even hash of the holder's name. A stand-in has its real holder's plus one, so it keeps its name in a second crash.
    pub owner: u64,
    /// Whether the holder is a [finished](FINISHED) job. Its stand-in is one too.
    pub is_finished: bool,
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
        Self {
            owner: owner_id(owner),
            is_finished: owner.is_finished(),
            token,
            since,
            lease,
            mode: Some(mode),
        }
    }

    /// A memo whose time of grant was not stored. It gets one that is in the past, and differs between a lock's leases.
    pub(super) fn stored(owner: u64, token: u64, lease: Lease, mode: Option<Mode>) -> Self {
        Self { owner, is_finished: false, token, since: Instant::default().minus_us(token), lease, mode }
    }

    /// The same memo after its holder has left.
    pub(crate) const fn ended(self) -> Self {
        Self { lease: Lease { ends: self.since, length_ms: 0 }, ..self }
    }
}

/// See [`Memo::owner`].
pub(crate) fn owner_id(owner: OwnerName<'_>) -> u64 {
    let name = owner.bytes();
    let digits = after_prefix(&name).filter(|digits| digits.len() == DIGITS);
    match digits.and_then(|digits| u64::from_str_radix(str::from_utf8(digits).ok()?, 16).ok()) {
        Some(real_holder) => real_holder | 1,
        None => hash(0, &name) & !1,
    }
}

pub(crate) fn is_stand_in(owner: OwnerName<'_>) -> bool {
    matches!(owner.0, Form::Long(name) if after_prefix(name).is_some())
}

fn after_prefix(name: &[u8]) -> Option<&[u8]> {
    name.strip_prefix(FINISHED).unwrap_or(name).strip_prefix(PREFIX)
}
