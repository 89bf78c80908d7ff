//! The queue of one lock: first come, first served.
//!
//! A waiter without `KEEP` is one blocked request. With `KEEP` it has a place, which is a lease on its position: the
//! owner's requests share it, and it stays between them until it ends.

use alloc::boxed::Box;
use alloc::collections::BTreeMap;
use alloc::vec::Vec;

use crate::clock::{Instant, Ttl};
use crate::error::Refusal;
use crate::ids::{Mode, Token};

/// A waiter's number, unique in this process. Later waiters have higher numbers, so a queue is sorted by them.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct WaiterId(pub(crate) u64);

/// A request whose client is blocked. `H` is the caller's handle of the client.
#[derive(Clone, Debug)]
pub struct Request<H> {
    /// The lease it asks for, counted from its grant.
    pub ttl: Ttl,
    /// The least token it asks for.
    pub min_token: Option<Token>,
    /// Whether it asked for a map.
    pub with_info: bool,
    /// When it times out; `None` if it waits without limit.
    pub until: Option<Instant>,
    /// The server's id of the client.
    pub client_id: u64,
    /// The caller's handle of the client.
    pub handle: H,
}

/// The lease on a position in the queue.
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
    /// When it began to wait.
    pub since: Instant,
    /// Its place, if it asked with `KEEP`.
    pub place: Option<Place>,
    /// Its blocked requests: exactly one if it has no place.
    pub requests: Vec<Request<H>>,
}

impl<H> Waiter<H> {
    /// The end of its place, if no request is blocked that could take a grant. In its turn, the lock is reserved until then.
    #[must_use]
    pub fn absent_until(&self) -> Option<Instant> {
        self.place.filter(|_| self.requests.is_empty()).map(|place| place.ends)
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
}

impl<H> Default for Queue<H> {
    fn default() -> Self {
        Self { waiters: BTreeMap::new(), by_owner: BTreeMap::new(), has_had_places: false }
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

    /// The next to be served.
    #[must_use]
    pub fn front(&self) -> Option<&Waiter<H>> {
        self.waiters.first_key_value().map(|(_, waiter)| waiter)
    }

    pub(crate) fn get_mut(&mut self, id: WaiterId) -> Option<&mut Waiter<H>> {
        self.waiters.get_mut(&id)
    }

    /// Puts a waiter at the position of its number.
    pub(crate) fn insert(&mut self, id: WaiterId, waiter: Waiter<H>) {
        self.has_had_places |= waiter.place.is_some();
        self.by_owner.entry(waiter.owner.clone()).or_default().push(id);
        self.waiters.insert(id, waiter);
    }

    pub(crate) fn remove(&mut self, id: WaiterId) -> Option<Waiter<H>> {
        let waiter = self.waiters.remove(&id)?;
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

    /// Those that ask for this kind of mode, in order. If one of them has a place, it is the only one.
    pub(crate) fn of_kind(&self, owner: &[u8], mode: Mode) -> impl Iterator<Item = (WaiterId, &Waiter<H>)> {
        self.of_owner(owner).filter(move |(_, waiter)| waiter.mode.same_kind(mode))
    }

    /// The waiter that has the place of `owner` for this kind of mode.
    pub(crate) fn place_of(&self, owner: &[u8], mode: Mode) -> Option<(WaiterId, &Waiter<H>)> {
        if !self.has_had_places {
            return None;
        }
        self.of_kind(owner, mode).find(|(_, waiter)| waiter.place.is_some())
    }

    /// The waiters that become one with a new request, in order: the owner's place, or all of its kind if the request
    /// `keeps` a place itself.
    pub(crate) fn sharing(&self, owner: &[u8], mode: Mode, keeps: bool) -> Vec<WaiterId> {
        if keeps {
            return self.of_kind(owner, mode).map(|(id, _)| id).collect();
        }
        self.place_of(owner, mode).map_or_else(Vec::new, |(id, _)| alloc::vec![id])
    }

    pub(crate) fn drain(&mut self) -> impl Iterator<Item = (WaiterId, Waiter<H>)> {
        self.by_owner.clear();
        core::mem::take(&mut self.waiters).into_iter()
    }
}
