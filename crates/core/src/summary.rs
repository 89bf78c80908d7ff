//! What `LOCK.INFO` and `LOCK.LIST` say about a lock.

use alloc::boxed::Box;

use crate::clock::Instant;
use crate::ids::Mode;
use crate::lock::Lock;

/// A lock at one moment. Expired holders are left out.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Summary {
    /// `None` if the lock is free.
    pub mode: Option<Mode>,
    /// The first holder's token.
    pub token: Option<u64>,
    /// The first holder's owner.
    pub owner: Option<Box<[u8]>>,
    /// How long the first holder has held the lock, or 0.
    pub held_ms: u64,
    /// The time until the next lease ends, or 0.
    pub ttl_ms: u64,
    /// See [`Lock::counter`].
    pub counter: u64,
    /// See [`Lock::grants`].
    pub grants: u32,
    /// How many hold it.
    pub holders: usize,
    /// How many wait for it.
    pub waiters: usize,
}

impl Summary {
    /// The summary of a lock whose queue has this many waiters.
    #[must_use]
    pub fn of(lock: &Lock, waiters: usize, now: Instant) -> Self {
        let first = lock.live(now).next();
        Self {
            mode: first.map(|_| lock.mode()),
            token: first.map(|holder| holder.token),
            owner: first.map(|holder| (*holder.owner.bytes()).into()),
            held_ms: first.map_or(0, |holder| now.since_ms(holder.since)),
            ttl_ms: lock.next_end(now).map_or(0, |ends| ends.left_ms(now)),
            counter: lock.counter(),
            grants: lock.grants(),
            holders: lock.holder_count() - lock.expired_count(now),
            waiters,
        }
    }

    /// The most holders that the lock admits. `None` if it is shared or free.
    #[must_use]
    pub fn limit(&self) -> Option<u32> {
        match self.mode? {
            Mode::Exclusive => Some(1),
            Mode::Limit(n) => Some(n),
            Mode::Shared => None,
        }
    }
}
