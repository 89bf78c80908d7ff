//! Finds the waiters of all queues by their clients and by their deadlines.

use alloc::collections::{BTreeMap, BTreeSet};

use super::DbKey;
use crate::clock::{Instant, sooner};
use crate::queue::{Request, Waiter, WaiterId};

/// Where a blocked request is.
#[derive(Clone, Debug)]
pub(super) struct Location {
    pub(super) key: DbKey,
    pub(super) id: WaiterId,
    /// The request's index in [`Waiter::requests`].
    pub(super) position: usize,
}

#[derive(Debug)]
pub(super) struct Index<H> {
    requests: BTreeMap<H, Location>,
    timeouts: BTreeSet<(Instant, H)>,
    place_ends: BTreeMap<(Instant, WaiterId), DbKey>,
    /// When each waiter began to wait. IDs rise with that time.
    arrivals: BTreeMap<WaiterId, Instant>,
    load: usize,
    last_id: u64,
}

impl<H> Default for Index<H> {
    fn default() -> Self {
        Self {
            requests: BTreeMap::new(),
            timeouts: BTreeSet::new(),
            place_ends: BTreeMap::new(),
            arrivals: BTreeMap::new(),
            load: 0,
            last_id: 0,
        }
    }
}

impl<H: Copy + Ord> Index<H> {
    /// The number of waiters.
    pub(super) fn len(&self) -> usize {
        self.arrivals.len()
    }

    pub(super) fn first_arrival(&self) -> Option<Instant> {
        self.arrivals.values().next().copied()
    }

    /// The sum of [`Waiter::load`].
    pub(super) const fn load(&self) -> usize {
        self.load
    }

    pub(super) const fn new_id(&mut self) -> WaiterId {
        self.last_id += 1;
        WaiterId(self.last_id)
    }

    /// Indexes a waiter but not its requests, because a waiter with `KEEP` can have thousands.
    pub(super) fn add_waiter(&mut self, id: WaiterId, waiter: &Waiter<H>, key: &DbKey) {
        self.arrivals.insert(id, waiter.since);
        self.load += waiter.load();
        if let Some(place) = waiter.place {
            self.place_ends.insert((place.ends, id), key.clone());
        }
    }

    /// Removes a waiter without its requests.
    pub(super) fn remove_waiter(&mut self, id: WaiterId, waiter: &Waiter<H>) {
        self.arrivals.remove(&id);
        self.load -= waiter.load();
        if let Some(place) = waiter.place {
            self.place_ends.remove(&(place.ends, id));
        }
    }

    /// Removes a waiter with its requests.
    pub(super) fn remove(&mut self, id: WaiterId, waiter: &Waiter<H>) {
        self.remove_waiter(id, waiter);
        waiter.requests.iter().for_each(|request| self.remove_request(request));
    }

    /// Adds a request, or notes where it has moved.
    pub(super) fn set_request(&mut self, request: &Request<H>, location: Location) {
        self.requests.insert(request.handle, location);
        if let Some(until) = request.until {
            self.timeouts.insert((until, request.handle));
        }
    }

    pub(super) fn remove_request(&mut self, request: &Request<H>) {
        self.requests.remove(&request.handle);
        if let Some(until) = request.until {
            self.timeouts.remove(&(until, request.handle));
        }
    }

    pub(super) fn locate(&self, handle: H) -> Option<Location> {
        self.requests.get(&handle).cloned()
    }

    /// When the next request times out or the next place ends.
    pub(super) fn next_due(&self) -> Option<Instant> {
        if self.arrivals.is_empty() {
            return None;
        }
        let place_end = self.place_ends.first_key_value().map(|((at, _), _)| *at);
        sooner(self.timeouts.first().map(|(at, _)| *at), place_end)
    }

    pub(super) fn timed_out(&self, now: Instant) -> Option<H> {
        self.timeouts.first().filter(|(at, _)| *at <= now).map(|(_, handle)| *handle)
    }

    pub(super) fn ended_place(&self, now: Instant) -> Option<(WaiterId, DbKey)> {
        let ((at, id), key) = self.place_ends.first_key_value()?;
        (*at <= now).then(|| (*id, key.clone()))
    }
}
