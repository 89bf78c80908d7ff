//! What happened to a lock. Only events change locks, and replicas and the AOF get nothing else. An event holds the results
//! of a decision (token, owner, end of the lease), so nothing is decided twice.

use crate::clock::{Instant, Ttl};
use crate::ids::Mode;
use crate::owner::OwnerName;

/// The time for which a holder has the lock.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Lease {
    /// When it ends, on this process's clock. Live while now is before it.
    pub ends: Instant,
    /// How long it was when it was granted or extended, in ms.
    pub length_ms: u64,
}

impl Lease {
    /// A lease of that length from `now` on.
    #[must_use]
    pub const fn new(ttl: Ttl, now: Instant) -> Self {
        Self { ends: now.plus_ms(ttl.ms()), length_ms: ttl.ms() }
    }

    /// Whether it is live at `now`.
    #[must_use]
    pub fn is_live(self, now: Instant) -> bool {
        now < self.ends
    }
}

/// One change of one lock.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Event<'a> {
    /// A lease began. It ends all other leases, unless it and they are all `SHARED` or all `LIMIT`.
    Granted {
        /// The new holder.
        owner: OwnerName<'a>,
        /// The token of this grant; the counter is at least this from now on.
        token: u64,
        /// The mode in which it holds.
        mode: Mode,
        /// When the grant was made.
        at: Instant,
        /// The lease.
        lease: Lease,
    },
    /// A holder's lease ends at another time, or its token was raised.
    Extended {
        /// The holder.
        owner: OwnerName<'a>,
        /// Its token from now on.
        token: u64,
        /// The lease from now on.
        lease: Lease,
    },
    /// A holder's lease ended: released, or found expired.
    Ended {
        /// The former holder.
        owner: OwnerName<'a>,
        /// When it ended.
        at: Instant,
    },
    /// The leases of all holders with a token up to `max` ended. The lock's counter is unchanged.
    BrokenUpTo {
        /// The highest token whose holder was ended.
        max: u64,
        /// When that was.
        at: Instant,
    },
    /// All leases ended, and the lock's counter advanced so that their tokens are stale.
    Broken {
        /// The counter from now on.
        counter: u64,
        /// When that was.
        at: Instant,
    },
}
