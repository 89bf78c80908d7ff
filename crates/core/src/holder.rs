//! One holder of a lock, as it is read and as it is stored.

use alloc::boxed::Box;

use crate::clock::Instant;
use crate::event::Lease;
use crate::ids::Mode;
use crate::owner::{Form, OwnerName, Packed};

/// One holder of a lock. Its lease may have expired: time alone does not change the record.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Holder<'a> {
    /// The holder's name.
    pub owner: OwnerName<'a>,
    /// The fencing token of the grant.
    pub token: u64,
    /// The mode in which it holds.
    pub mode: Mode,
    /// When the grant was made.
    pub since: Instant,
    /// The lease.
    pub lease: Lease,
}

impl Holder<'_> {
    /// Whether the lease is live at `now`.
    #[must_use]
    pub fn is_live(&self, now: Instant) -> bool {
        self.lease.is_live(now)
    }
}

/// A holder, stored in full.
#[derive(Clone, Debug)]
pub(crate) struct StoredHolder {
    pub(crate) owner: StoredName,
    pub(crate) token: u64,
    mode: Mode,
    since: Instant,
    pub(crate) lease: Lease,
}

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum StoredName {
    Packed(Packed),
    Long(Box<[u8]>),
}

impl StoredName {
    pub(crate) fn new(owner: OwnerName<'_>) -> Self {
        match owner.0 {
            Form::Packed(packed) => Self::Packed(packed),
            Form::Long(bytes) => Self::Long(bytes.into()),
        }
    }

    pub(crate) fn heap_bytes(&self) -> usize {
        match self {
            Self::Packed(_) => 0,
            Self::Long(bytes) => bytes.len(),
        }
    }

    fn get(&self) -> OwnerName<'_> {
        OwnerName(match self {
            Self::Packed(packed) => Form::Packed(*packed),
            Self::Long(bytes) => Form::Long(bytes),
        })
    }
}

impl StoredHolder {
    pub(crate) fn new(holder: Holder<'_>) -> Self {
        let Holder { owner, token, mode, since, lease } = holder;
        Self { owner: StoredName::new(owner), token, mode, since, lease }
    }

    pub(crate) fn get(&self) -> Holder<'_> {
        let Self { token, mode, since, lease, .. } = *self;
        Holder { owner: self.owner.get(), token, mode, since, lease }
    }
}
