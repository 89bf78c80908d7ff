//! All queues of one server: which clients wait for which lock, when each gives up, and when to check each lock.

mod index;

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::rc::Rc;
use alloc::vec::Vec;

use self::index::{Index, Location};
use crate::clock::{Instant, sooner};
use crate::error::Refusal;
use crate::ids::NameHash;
use crate::queue::{Answer, Queue, Request, Waiter, WaiterId};
use crate::request::Acquire;

/// The limits `lockfence.max-waiters` and `lockfence.max-waiters-per-lock`.
/// A waiter counts once per blocked request, and at least once.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Capacity {
    /// On the whole server.
    pub all: u64,
    /// For one lock.
    pub per_lock: u64,
}

/// A lock's key: database and name.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct DbKey {
    /// The database.
    pub db: u32,
    /// The key's name.
    pub name: Rc<[u8]>,
}

/// What has left a queue.
#[derive(Debug)]
pub enum Departure<H> {
    /// A waiter, with all its requests.
    Waiter(Waiter<H>),
    /// One request of a waiter that keeps its queue position (`KEEP`).
    Request(Request<H>),
}

#[derive(Debug)]
struct KeyQueue<H> {
    queue: Queue<H>,
    name: Rc<[u8]>,
    /// When to check the queue if no command comes before.
    next_check: Option<Instant>,
}

/// The queues of all locks. `H` is the caller's handle of a client, unique for each blocked request.
#[derive(Debug)]
pub struct WaitQueues<H> {
    queues: BTreeMap<u32, BTreeMap<Rc<[u8]>, KeyQueue<H>>>,
    /// The database and name of each queue, for `LOCK.LIST` and `LOCK.TOP`.
    by_hash: BTreeSet<(u32, NameHash, Rc<[u8]>)>,
    index: Index<H>,
    checks: BTreeSet<(Instant, DbKey)>,
}

impl<H> Default for WaitQueues<H> {
    fn default() -> Self {
        Self {
            queues: BTreeMap::new(),
            by_hash: BTreeSet::new(),
            index: Index::default(),
            checks: BTreeSet::new(),
        }
    }
}

impl<H: Copy + Ord> WaitQueues<H> {
    /// How many wait on the whole server.
    #[must_use]
    pub fn len(&self) -> usize {
        self.index.len()
    }

    /// Whether no client waits at all.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// When the oldest waiter on the whole server began to wait.
    #[must_use]
    pub fn first_arrival(&self) -> Option<Instant> {
        self.index.first_arrival()
    }

    /// How many locks have a queue.
    #[must_use]
    pub fn contended_count(&self) -> usize {
        self.queues.values().map(BTreeMap::len).sum()
    }

    /// The queue of one lock.
    #[must_use]
    pub fn queue(&self, db: u32, name: &[u8]) -> Option<&Queue<H>> {
        Some(&self.queues.get(&db)?.get(name)?.queue)
    }

    /// The locks of a database that have a queue, in the order of their hashes.
    pub(crate) fn names_from(&self, db: u32, from: NameHash) -> impl Iterator<Item = (NameHash, &Rc<[u8]>)> {
        let later = self.by_hash.range((db, from, Rc::default())..);
        later.take_while(move |(other, ..)| *other == db).map(|(_, hash, name)| (*hash, name))
    }

    /// The name with this hash, if that lock has a queue.
    pub(crate) fn name_of(&self, db: u32, hash: NameHash) -> Option<&Rc<[u8]>> {
        self.names_from(db, hash).next().filter(|(other, _)| *other == hash).map(|(_, name)| name)
    }

    /// The queue of one lock, for a transaction. Afterwards, call [`WaitQueues::settle`] with its answers.
    pub fn queue_mut(&mut self, db: u32, name: &[u8]) -> Option<&mut Queue<H>> {
        Some(&mut self.queues.get_mut(&db)?.get_mut(name)?.queue)
    }

    /// Checks that the request may join the lock's queue.
    /// A request that does not increase the count is allowed even at the limit.
    ///
    /// # Errors
    /// [`Refusal::QueueFull`], naming the setting.
    pub fn check_capacity(
        &self,
        db: u32,
        name: &[u8],
        request: &Acquire<'_>,
        capacity: Capacity,
    ) -> Result<(), Refusal> {
        let queue = self.queue(db, name);
        let (setting, limit) = if self.index.load() as u64 >= capacity.all {
            ("lockfence.max-waiters", capacity.all)
        } else if queue.map_or(0, Queue::load) as u64 >= capacity.per_lock {
            ("lockfence.max-waiters-per-lock", capacity.per_lock)
        } else {
            return Ok(());
        };
        let (owner, keeps) = (request.owner.bytes(), request.keep_ms.is_some());
        let shared = queue.and_then(|queue| queue.get(*queue.sharing(owner, request.mode, keeps).first()?));
        if shared.is_some_and(|waiter| request.wait.is_none() || waiter.requests.is_empty()) {
            return Ok(());
        }
        Err(Refusal::QueueFull { setting, limit })
    }

    /// Appends a waiter to a lock's queue, or merges it into its owner's `KEEP` position.
    /// `next_check` returns when to check the queue next.
    pub fn enqueue(
        &mut self,
        db: u32,
        name: &[u8],
        mut waiter: Waiter<H>,
        next_check: impl FnOnce(&Queue<H>) -> Instant,
    ) {
        let queues = self.queues.entry(db).or_default();
        let name: Rc<[u8]> = queues.get(name).map_or_else(|| name.into(), |queue| Rc::clone(&queue.name));
        let KeyQueue { queue, .. } = queues.entry(Rc::clone(&name)).or_insert_with(|| {
            self.by_hash.insert((db, NameHash::of(&name), Rc::clone(&name)));
            KeyQueue { queue: Queue::default(), name: Rc::clone(&name), next_check: None }
        });
        let shared = queue.sharing(&waiter.owner, waiter.mode, waiter.place.is_some());
        let id = shared.first().copied().unwrap_or_else(|| self.index.new_id());
        let mut earlier = shared.into_iter().filter_map(|id| {
            let earlier = queue.remove(id)?;
            self.index.remove_waiter(id, &earlier);
            Some(earlier)
        });
        // The first waiter's requests do not move, so only those appended to them need indexing.
        let mut indexed = 0;
        if let Some(mut first) = earlier.next() {
            indexed = first.requests.len();
            first.requests.extend(earlier.flat_map(|other| other.requests).chain(waiter.requests));
            waiter = Waiter { mode: waiter.mode, place: waiter.place.or(first.place), ..first };
        }
        let key = DbKey { db, name };
        self.index.add_waiter(id, &waiter, &key);
        for (position, request) in waiter.requests.iter().enumerate().skip(indexed) {
            self.index.set_request(request, Location { key: key.clone(), id, position });
        }
        queue.insert(id, waiter);
        self.schedule_next(db, &key.name, next_check);
    }

    /// After a transaction: removes the waiters that were answered, and schedules the next check. `next_check` is as in
    /// [`WaitQueues::enqueue`].
    pub fn settle(
        &mut self,
        db: u32,
        name: &[u8],
        answers: &[Answer<H>],
        next_check: impl FnOnce(&Queue<H>) -> Instant,
    ) {
        for answer in answers {
            self.index.remove(answer.id, &answer.waiter);
        }
        self.schedule_next(db, name, next_check);
        self.drop_if_empty(db, name);
    }

    fn schedule_next(&mut self, db: u32, name: &[u8], next_check: impl FnOnce(&Queue<H>) -> Instant) {
        let at = self.queue(db, name).filter(|queue| !queue.is_empty()).map(next_check);
        self.schedule_check(db, name, at);
    }

    /// Removes this request's whole waiter, including any `KEEP` position. `None` if the request is no longer waiting.
    pub fn withdraw(&mut self, handle: H, now: Instant) -> Option<(DbKey, Waiter<H>)> {
        let Location { key, id, .. } = self.index.locate(handle)?;
        let waiter = self.remove_waiter(&key, id, now)?;
        Some((key, waiter))
    }

    /// Removes the request of a client that has disconnected. If it was the waiter's last request, the waiter is removed too.
    pub fn disconnect(&mut self, handle: H, now: Instant) -> Option<(DbKey, Departure<H>)> {
        self.remove_request(handle, now, |waiter| waiter.requests.len() > 1)
    }

    /// Removes the next request that has timed out at `now`, or the next waiter whose place has ended.
    pub fn take_timed_out(&mut self, now: Instant) -> Option<(DbKey, Departure<H>)> {
        if let Some((id, key)) = self.index.ended_place(now) {
            let waiter = self.remove_waiter(&key, id, now)?;
            return Some((key, Departure::Waiter(waiter)));
        }
        self.remove_request(self.index.timed_out(now)?, now, |waiter| waiter.place.is_some())
    }

    fn remove_request(
        &mut self,
        handle: H,
        now: Instant,
        stays: impl FnOnce(&Waiter<H>) -> bool,
    ) -> Option<(DbKey, Departure<H>)> {
        let location = self.index.locate(handle)?;
        let Location { key, id, position } = location.clone();
        let queue = &mut self.queues.get_mut(&key.db)?.get_mut(&key.name)?.queue;
        if !stays(queue.get(id)?) {
            let waiter = self.remove_waiter(&key, id, now)?;
            return Some((key, Departure::Waiter(waiter)));
        }
        let mut waiter = queue.remove(id)?;
        self.index.remove_waiter(id, &waiter);
        let request = waiter.requests.swap_remove(position);
        self.index.remove_request(&request);
        if let Some(moved) = waiter.requests.get(position) {
            self.index.set_request(moved, location);
        }
        self.index.add_waiter(id, &waiter, &key);
        queue.insert(id, waiter);
        Some((key, Departure::Request(request)))
    }

    /// Schedules a check, too: the next waiter may fit now, such as a reader behind a writer that gave up.
    fn remove_waiter(&mut self, key: &DbKey, id: WaiterId, now: Instant) -> Option<Waiter<H>> {
        let waiter = self.queue_mut(key.db, &key.name)?.remove(id)?;
        self.index.remove(id, &waiter);
        self.drop_if_empty(key.db, &key.name);
        self.schedule_check(key.db, &key.name, Some(now));
        Some(waiter)
    }

    /// Removes all waiters of one lock, and returns them in order.
    pub fn take_key(&mut self, db: u32, name: &[u8]) -> Vec<Waiter<H>> {
        let Some(queue) = self.queue_mut(db, name) else { return Vec::new() };
        let taken: Vec<_> = queue.drain().collect();
        for (id, waiter) in &taken {
            self.index.remove(*id, waiter);
        }
        self.drop_if_empty(db, name);
        taken.into_iter().map(|(_, waiter)| waiter).collect()
    }

    /// The locks that clients wait for, in one database or in all.
    #[must_use]
    pub fn contended(&self, db: Option<u32>) -> Vec<DbKey> {
        let queues = self.queues.iter().filter(|(other, _)| db.is_none_or(|db| db == **other));
        queues
            .flat_map(|(db, queues)| queues.keys().map(|name| DbKey { db: *db, name: Rc::clone(name) }))
            .collect()
    }

    /// When the next timeout or check is due.
    #[must_use]
    pub fn next_due(&self) -> Option<Instant> {
        sooner(self.index.next_due(), self.checks.first().map(|(at, _)| *at))
    }

    /// Locks that must be checked by `now`: at most `most` of them.
    #[must_use]
    pub fn due_checks(&self, now: Instant, most: usize) -> Vec<DbKey> {
        let due = self.checks.iter().take_while(|(at, _)| *at <= now);
        due.take(most).map(|(_, key)| key.clone()).collect()
    }

    /// Schedules the next check of a lock, if clients wait for it.
    pub fn schedule_check(&mut self, db: u32, name: &[u8], at: Option<Instant>) {
        let Some(queue) = self.queues.get_mut(&db).and_then(|queues| queues.get_mut(name)) else { return };
        if queue.next_check == at {
            return;
        }
        let key = DbKey { db, name: Rc::clone(&queue.name) };
        if let Some(before) = core::mem::replace(&mut queue.next_check, at) {
            self.checks.remove(&(before, key.clone()));
        }
        if let Some(at) = at {
            self.checks.insert((at, key));
        }
    }

    /// Makes every queue due for a check, so that no request times out on a lock that can now be granted.
    pub fn check_all(&mut self, now: Instant) {
        for key in self.contended(None) {
            self.schedule_check(key.db, &key.name, Some(now));
        }
    }

    fn drop_if_empty(&mut self, db: u32, name: &[u8]) {
        if self.queue(db, name).is_none_or(|queue| !queue.is_empty()) {
            return;
        }
        self.schedule_check(db, name, None);
        if let Some(queues) = self.queues.get_mut(&db) {
            if let Some(KeyQueue { name, .. }) = queues.remove(name) {
                self.by_hash.remove(&(db, NameHash::of(&name), name));
            }
            if queues.is_empty() {
                self.queues.remove(&db);
            }
        }
    }
}
