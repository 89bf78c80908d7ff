//! What a command did to the leases of a lock, for counts, notifications and `LOCK.LOG`.

use alloc::boxed::Box;

use crate::clock::Instant;
use crate::lock::Holder;
use crate::text::holder_name;

/// A lease began or ended.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Notice {
    /// It began.
    Granted,
    /// Its holder released it.
    Released {
        /// How long it lasted.
        held_us: u64,
    },
    /// It ran out as planned, because its holder was a [finished](crate::owner::FINISHED) job.
    Finished {
        /// How long it lasted.
        held_us: u64,
    },
    /// It was found expired.
    Expired(LostLease),
    /// It was taken from its holder.
    Broken(LostLease),
}

/// A lease that ended without a release.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LostLease {
    /// See [`holder_name`].
    pub holder: Box<[u8]>,
    /// The holder's token.
    pub token: u64,
    /// How long it lasted.
    pub held_us: u64,
}

impl Notice {
    /// The notice for a holder that is removed without a release: `Broken` if its lease is live, otherwise `Finished` or
    /// `Expired`.
    #[must_use]
    pub fn lost(holder: &Holder<'_>, now: Instant) -> Self {
        let held_us = holder.lease.ends.min(now).since_us(holder.since);
        if !holder.is_live(now) && holder.owner.is_finished() {
            return Self::Finished { held_us };
        }
        let lease = LostLease { holder: holder_name(&holder.owner.bytes()), token: holder.token, held_us };
        if holder.is_live(now) { Self::Broken(lease) } else { Self::Expired(lease) }
    }
}
