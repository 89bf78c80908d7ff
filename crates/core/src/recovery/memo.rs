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
        Self::new(OwnerId::of(owner), owner.is_finished())
    }

    /// The name of the stand-in for the owner with this ID.
    pub(crate) fn new(owner: OwnerId, is_finished: bool) -> Self {
        let mut with_mark: [u8; FINISHED.len() + PREFIX.len() + DIGITS] = padded(FINISHED);
        with_mark.iter_mut().skip(FINISHED.len()).zip(PREFIX).for_each(|(to, from)| *to = *from);
        for (at, digit) in with_mark.iter_mut().rev().take(DIGITS).enumerate() {
            let value = (owner.real_holder() >> (4 * at)) as u8 & 15;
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

/// Identifies a holder in one word, because the file and the ledger have one for each lease.
///
/// It is a hash of the real holder's name, with one bit that marks a stand-in. A stand-in thus keeps its name in a second crash.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct OwnerId(pub(super) u64);

impl OwnerId {
    const STAND_IN: u64 = 1;

    /// The ID of a real holder or a stand-in.
    #[must_use]
    pub fn of(owner: OwnerName<'_>) -> Self {
        let name = owner.bytes();
        let digits = after_prefix(&name).filter(|digits| digits.len() == DIGITS);
        match digits.and_then(|digits| u64::from_str_radix(str::from_utf8(digits).ok()?, 16).ok()) {
            Some(real_holder) => Self(real_holder | Self::STAND_IN),
            None => Self(hash(0, &name) & !Self::STAND_IN),
        }
    }

    /// The hash that a holder shares with its stand-in.
    const fn real_holder(self) -> u64 {
        self.0 & !Self::STAND_IN
    }
}

/// Whether a lease keeps others from the lock.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Status {
    /// It does until it ends.
    Held(Mode),
    /// It was ended by force. That is noted until it would have expired, because a snapshot may still have it.
    Broken,
}

impl Status {
    /// The mode of a lease that was not broken.
    pub(crate) const fn mode(self) -> Option<Mode> {
        match self {
            Self::Held(mode) => Some(mode),
            Self::Broken => None,
        }
    }
}

/// The latest state of one owner's lease of a lock.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Memo {
    /// The holder.
    pub owner: OwnerId,
    /// Whether the holder is a [finished](FINISHED) job. Its stand-in is one too.
    pub is_finished: bool,
    /// The holder's token.
    pub token: u64,
    /// When the grant was made. It tells two leases of one owner apart.
    pub since: Instant,
    /// Has ended if the holder has left.
    pub lease: Lease,
    /// How the lock is held, unless the lease was broken.
    pub status: Status,
}

impl Memo {
    /// The memo of a holder.
    #[must_use]
    pub fn of(&Holder { owner, token, mode, since, lease }: &Holder<'_>) -> Self {
        Self {
            owner: OwnerId::of(owner),
            is_finished: owner.is_finished(),
            token,
            since,
            lease,
            status: Status::Held(mode),
        }
    }

    /// A memo whose time of grant was not stored. It gets one that is in the past, and differs between a lock's leases.
    pub(super) fn stored(owner: OwnerId, token: u64, lease: Lease, status: Status) -> Self {
        Self { owner, is_finished: false, token, since: Instant::default().minus_us(token), lease, status }
    }

    /// The same memo after its lease was broken.
    #[must_use]
    pub const fn broken(self) -> Self {
        Self { status: Status::Broken, ..self }
    }

    /// The same memo after its holder has left.
    pub(crate) const fn ended(self) -> Self {
        Self { lease: Lease { ends: self.since, length_ms: 0 }, ..self }
    }
}

pub(crate) fn is_stand_in(owner: OwnerName<'_>) -> bool {
    matches!(owner.0, Form::Long(name) if after_prefix(name).is_some())
}

fn after_prefix(name: &[u8]) -> Option<&[u8]> {
    name.strip_prefix(FINISHED).unwrap_or(name).strip_prefix(PREFIX)
}
