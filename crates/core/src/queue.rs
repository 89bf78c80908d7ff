//! The queue of one lock: first come, first served.
//!
//! A waiter without `KEEP` is one blocked request. With `KEEP` it has a *place*: a queue position that all of
//! the owner's requests share, and that is kept between requests until it expires.
//!
//! If a waiter's turn comes between two of its requests, the lock is *reserved* for it.
//! The waiters behind it are then served only if they could hold the lock together with it.

use alloc::boxed::Box;
use alloc::collections::{BTreeMap, BTreeSet};
use alloc::vec::Vec;
use core::ops::Bound;

use crate::clock::{Instant, Ttl};
use crate::error::Refusal;
use crate::ids::{Mode, Token};

/// A waiter's number, unique in this process. Later waiters have higher numbers, so a queue is sorted by them.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct WaiterId(pub(crate) u64);

/// A request whose client is blocked. `H` is the caller's handle of the client.
#[derive(Clone, Debug)]
pub struct Request<H> {
    /// The lease it asks for, counted from its grant.
    pub ttl: Ttl,
    /// The least token it asks for.
    pub min_token: Option<Token>,
    /// Whether it has `WITHINFO`, which makes the reply a map.
    pub with_info: bool,
    /// Whether it has `KEEP`, so that its client expects to ask again.
    pub keeps: bool,
    /// When it times out; `None` if it waits without limit.
    pub until: Option<Instant>,
    /// The server's id of the client.
    pub client_id: u64,
    /// The caller's handle of the client.
    pub handle: H,
}

/// A queue position that `KEEP` preserves between an owner's requests.
#[derive(Clone, Copy, Debug)]
pub struct Place {
    /// When the owner leaves the queue, unless it asks again.
    pub ends: Instant,
    /// The server's id of the client that asked last.
    pub client_id: u64,
}

/// One position in a queue.
#[derive(Clone, Debug)]
pub struct Waiter<H> {
    /// The owner that asks.
    pub owner: Box<[u8]>,
    /// The mode it asks for.
    pub mode: Mode,
    /// When it joined the queue.
    pub since: Instant,
    /// How long it had waited in its client by then. Only statistics use this.
    pub waited_ms: u64,
    /// Its place, if it asked with `KEEP`.
    pub place: Option<Place>,
    /// Its blocked requests: exactly one if it has no place. Removal uses `swap_remove`, so the order can change.
    pub requests: Vec<Request<H>>,
}

impl<H> Waiter<H> {
    /// How long its caller has waited, in its client and in the queue.
    #[must_use]
    pub fn whole_wait_us(&self, now: Instant) -> u64 {
        now.since_us(self.since) + self.waited_ms * 1000
    }

    /// When its place expires, if it has no blocked request to receive a grant. A reservation for it lasts until then.
    #[must_use]
    pub fn absent_until(&self) -> Option<Instant> {
        self.place.filter(|_| self.requests.is_empty()).map(|place| place.ends)
    }

    /// Its weight towards the waiter limits. Each blocked request counts, because each uses server memory.
    pub(crate) fn load(&self) -> usize {
        self.requests.len().max(1)
    }

    pub(crate) fn has_expired(&self, now: Instant) -> bool {
        self.place.is_some_and(|place| place.ends <= now)
    }
}

/// A lease that a request got.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Grant {
    /// The fencing token.
    pub token: Token,
    /// What is left of the lease, in ms.
    pub ttl_ms: u64,
    /// Whether this owner held the lock already.
    pub renewed: bool,
    /// How many more holders a semaphore would admit at once. `None` for other modes.
    pub available: Option<u32>,
}

/// Why a request was not granted: who holds the lock and for how long, and how many wait.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Contention {
    /// Milliseconds until the reservation or the next live lease ends; 0 if there is none.
    pub ttl_ms: u64,
    /// The holder, the first one of several; `None` while the lock is reserved.
    pub owner: Option<Box<[u8]>>,
    /// The length of the queue.
    pub waiters: usize,
}

/// How a wait ended.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Outcome {
    /// Granted.
    Granted(Grant),
    /// Timed out, withdrawn by its owner, or its place has ended.
    NotGranted(Contention),
    /// It can no longer be granted.
    Refused(Refusal),
    /// The lock's key was deleted, replaced or moved.
    LockLost,
    /// The server became a replica.
    Demoted,
    /// The lock was granted, but the replicas have not confirmed that in time.
    Unconfirmed,
}

/// A waiter that has left the queue, and its answer.
#[derive(Clone, Debug)]
pub struct Answer<H> {
    /// Its number.
    pub id: WaiterId,
    /// The waiter.
    pub waiter: Waiter<H>,
    /// The answer.
    pub outcome: Outcome,
}

/// The waiters of one lock, in order.
#[derive(Debug)]
pub struct Queue<H> {
    waiters: BTreeMap<WaiterId, Waiter<H>>,
    by_owner: BTreeMap<Box<[u8]>, Vec<WaiterId>>,
    /// Whether a waiter has ever had a place here. If not, no request needs to look for one.
    has_had_places: bool,
    /// The places that have a reservation. Their modes are of one kind, so the lowest `LIMIT` comes first.
    reserved: BTreeSet<(Mode, WaiterId)>,
    /// Exactly the waiters with an ID up to this one have a reservation.
    reserved_up_to: WaiterId,
    /// The sum of [`Waiter::load`].
    load: usize,
}

impl<H> Default for Queue<H> {
    fn default() -> Self {
        Self {
            waiters: BTreeMap::new(),
            by_owner: BTreeMap::new(),
            has_had_places: false,
            reserved: BTreeSet::new(),
            reserved_up_to: WaiterId::default(),
            load: 0,
        }
    }
}

impl<H> Queue<H> {
    /// How many wait.
    #[must_use]
    pub fn len(&self) -> usize {
        self.waiters.len()
    }

    /// Whether the queue is empty.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.waiters.is_empty()
    }

    /// The waiters in order.
    pub fn iter(&self) -> impl Iterator<Item = &Waiter<H>> {
        self.waiters.values()
    }

    /// The first waiter.
    #[must_use]
    pub fn front(&self) -> Option<&Waiter<H>> {
        self.waiters.first_key_value().map(|(_, waiter)| waiter)
    }

    /// The next to be served: the first waiter without a reservation.
    pub(crate) fn next(&self) -> Option<(WaiterId, &Waiter<H>)> {
        let next = if self.reserved.is_empty() {
            self.waiters.first_key_value()
        } else {
            self.waiters.range((Bound::Excluded(self.reserved_up_to), Bound::Unbounded)).next()
        };
        next.map(|(id, waiter)| (*id, waiter))
    }

    /// Gives a reservation to the waiter that [`Queue::next`] has returned.
    pub(crate) fn reserve(&mut self, id: WaiterId, mode: Mode) {
        self.reserved.insert((mode, id));
        self.reserved_up_to = id;
    }

    pub(crate) fn is_reserved(&self, id: WaiterId) -> bool {
        id <= self.reserved_up_to
    }

    /// Adjusts `mode` for the reservations, each of which takes one slot of a `LIMIT`. `None` if they leave no room.
    pub(crate) fn beside_reservations(&self, mode: Mode) -> Option<Mode> {
        let Some((reserved, _)) = self.reserved.first() else { return Some(mode) };
        match (*reserved, mode) {
            (Mode::Shared, Mode::Shared) => Some(mode),
            (Mode::Limit(lowest), Mode::Limit(asked)) => {
                let left = lowest.min(asked).saturating_sub(u32::try_from(self.reserved.len()).ok()?);
                (left > 0).then_some(Mode::Limit(left))
            }
            _ => None,
        }
    }

    pub(crate) const fn load(&self) -> usize {
        self.load
    }

    pub(crate) fn get(&self, id: WaiterId) -> Option<&Waiter<H>> {
        self.waiters.get(&id)
    }

    /// Inserts a waiter in ID order.
    pub(crate) fn insert(&mut self, id: WaiterId, waiter: Waiter<H>) {
        // A waiter with a reservation is reinserted if it could not take the lock, for example during a quarantine.
        // All reservations are then dropped, so that the queue is served from the front again.
        if self.is_reserved(id) {
            self.reserved.clear();
            self.reserved_up_to = WaiterId::default();
        }
        self.has_had_places |= waiter.place.is_some();
        self.load += waiter.load();
        self.by_owner.entry(waiter.owner.clone()).or_default().push(id);
        self.waiters.insert(id, waiter);
    }

    pub(crate) fn remove(&mut self, id: WaiterId) -> Option<Waiter<H>> {
        let waiter = self.waiters.remove(&id)?;
        self.load -= waiter.load();
        if self.is_reserved(id) {
            self.reserved.remove(&(waiter.mode, id));
        }
        if let Some(ids) = self.by_owner.get_mut(&waiter.owner) {
            ids.retain(|other| *other != id);
            if ids.is_empty() {
                self.by_owner.remove(&waiter.owner);
            }
        }
        Some(waiter)
    }

    /// The waiters of `owner`.
    pub(crate) fn of_owner(&self, owner: &[u8]) -> impl Iterator<Item = (WaiterId, &Waiter<H>)> {
        let ids = self.by_owner.get(owner).into_iter().flatten();
        ids.filter_map(|id| Some((*id, self.waiters.get(id)?)))
    }

    /// The waiters of `owner` with this kind of mode, in order. If the owner has a place, that is its only such waiter.
    pub(crate) fn of_kind(&self, owner: &[u8], mode: Mode) -> impl Iterator<Item = (WaiterId, &Waiter<H>)> {
        self.of_owner(owner).filter(move |(_, waiter)| waiter.mode.same_kind(mode))
    }

    /// The waiter that has the place of `owner` for this kind of mode.
    pub(crate) fn place_of(&self, owner: &[u8], mode: Mode) -> Option<(WaiterId, &Waiter<H>)> {
        if !self.has_had_places {
            return None;
        }
        self.of_kind(owner, mode).next().filter(|(_, waiter)| waiter.place.is_some())
    }

    /// The waiters that a new request merges with, in order.
    /// With `KEEP`, these are all of the owner's waiters with this kind of mode. Otherwise, only the one that has a place.
    pub(crate) fn sharing(&self, owner: &[u8], mode: Mode, keeps: bool) -> Vec<WaiterId> {
        if keeps {
            return self.of_kind(owner, mode).map(|(id, _)| id).collect();
        }
        self.place_of(owner, mode).map_or_else(Vec::new, |(id, _)| alloc::vec![id])
    }

    pub(crate) fn drain(&mut self) -> impl Iterator<Item = (WaiterId, Waiter<H>)> {
        core::mem::take(self).waiters.into_iter()
    }
}
