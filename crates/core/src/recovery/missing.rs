//! The leases from before a start or an eviction, until a transaction has recovered them.
//!
//! A missing lease takes no more memory than the ledger needs for a recorded one, so a server fits into its `maxmemory` again
//! after a crash. The lock's name therefore stays in the file.

use alloc::boxed::Box;
use alloc::collections::BTreeMap;
use alloc::vec::Vec;

use super::format::{LockId, mode_number, status_of};
use super::memo::{Memo, OwnerId};
use super::storage::Storage;
use super::sweep::next_keys;
use super::table::{Draft, Place, Table};
use crate::clock::{Instant, Now};
use crate::event::Lease;

/// The lock's hash comes first, so that its leases are neighbours.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
struct Key {
    lock: u64,
    token: u64,
    owner: OwnerId,
    db: u32,
    mode: u32,
}

impl Key {
    const fn new(lock: LockId<'_>, memo: &Memo) -> Self {
        Self {
            lock: lock.hash,
            token: memo.token,
            owner: memo.owner,
            db: lock.db,
            mode: mode_number(memo.status),
        }
    }

    fn memo(self, entry: &Entry) -> Memo {
        let memo = Memo::stored(self.owner, self.token, entry.lease, status_of(self.mode));
        Memo { is_finished: entry.is_finished, ..memo }
    }
}

#[derive(Debug)]
struct Entry {
    lease: Lease,
    place: Option<Place>,
    is_finished: bool,
    is_postponed: bool,
}

impl Entry {
    const fn new(memo: &Memo, place: Option<Place>) -> Self {
        Self { lease: memo.lease, place, is_finished: memo.is_finished, is_postponed: false }
    }
}

const _: () = assert!(size_of::<Key>() + size_of::<Entry>() <= 56);

#[derive(Debug, Default)]
pub(super) struct Missing {
    leases: BTreeMap<Key, Entry>,
    /// By the hash of the lock, for leases that have no place in the file.
    names: BTreeMap<u64, Box<[u8]>>,
    /// Where the last sweep stopped.
    swept: Option<Key>,
}

impl Missing {
    /// The leases that a start has found. None of them has a place yet.
    pub(super) fn found(mut found: Vec<(LockId<'_>, Memo)>) -> Self {
        // A crash can leave two entries for one lease. The map keeps the last one.
        found.sort_unstable_by_key(|(lock, memo)| (Key::new(*lock, memo), memo.lease.ends));
        let leases =
            found.iter().map(|(lock, memo)| (Key::new(*lock, memo), Entry::new(memo, None))).collect();
        let names = found.iter().filter_map(|(lock, _)| Some((lock.hash, lock.name?.into()))).collect();
        Self { leases, names, swept: None }
    }

    pub(super) fn len(&self) -> usize {
        self.leases.len()
    }

    pub(super) fn lock_count(&self) -> usize {
        let mut last = None;
        self.leases.keys().filter(|key| last.replace(key.lock) != Some(key.lock)).count()
    }

    pub(super) fn databases(&self) -> impl Iterator<Item = u32> {
        self.leases.keys().map(|key| key.db)
    }

    pub(super) fn has_live(&self, now: Instant) -> bool {
        self.leases.values().any(|entry| entry.lease.is_live(now))
    }

    fn of_lock(&self, lock: u64) -> impl Iterator<Item = (&Key, &Entry)> {
        self.leases.range(Key { lock, ..Key::default() }..).take_while(move |(key, _)| key.lock == lock)
    }

    fn keys_of(&self, lock: u64) -> Vec<Key> {
        self.of_lock(lock).map(|(key, _)| *key).collect()
    }

    pub(super) fn memos(&self, lock: u64) -> Vec<Memo> {
        self.of_lock(lock).map(|(key, entry)| key.memo(entry)).collect()
    }

    /// Adds a lease, unless it is already known to last as long. `place` is where the file has it.
    pub(super) fn add(
        &mut self,
        lock: LockId<'_>,
        memo: &Memo,
        place: Option<Place>,
        table: &mut Table<impl Storage>,
    ) {
        let key = Key::new(lock, memo);
        let spare = if self.leases.get(&key).is_some_and(|known| known.lease.ends >= memo.lease.ends) {
            place
        } else {
            self.leases.insert(key, Entry::new(memo, place)).and_then(|replaced| replaced.place)
        };
        spare.inspect(|spare| table.erase(*spare));
        if let Some(name) = lock.name.filter(|_| place.is_none()) {
            self.names.insert(lock.hash, name.into());
        }
    }

    fn remove(&mut self, key: Key, table: &mut Table<impl Storage>) {
        self.leases.remove(&key).and_then(|entry| entry.place).inspect(|place| table.erase(*place));
        if !self.names.is_empty() && self.of_lock(key.lock).next().is_none() {
            self.names.remove(&key.lock);
        }
    }

    pub(super) fn forget(&mut self, lock: u64, table: &mut Table<impl Storage>) {
        self.keys_of(lock).into_iter().for_each(|key| self.remove(key, table));
    }

    pub(super) fn forget_database(&mut self, db: u32, table: &mut Table<impl Storage>) {
        let keys: Vec<Key> = self.leases.keys().copied().filter(|key| key.db == db).collect();
        keys.into_iter().for_each(|key| self.remove(key, table));
    }

    pub(super) fn postpone(&mut self, lock: u64) {
        for key in self.keys_of(lock) {
            self.leases.entry(key).and_modify(|entry| entry.is_postponed = true);
        }
    }

    /// Looks at the next few leases, and frees those that have expired. Returns the database and name of the others' locks.
    pub(super) fn sweep(&mut self, table: &mut Table<impl Storage>, now: Instant) -> Vec<(u32, Box<[u8]>)> {
        let mut locks = Vec::new();
        for key in next_keys(&self.leases, &mut self.swept, |_| true) {
            let Some(entry) = self.leases.get(&key).filter(|entry| entry.lease.is_live(now)) else {
                self.remove(key, table);
                continue;
            };
            if !entry.is_postponed {
                let name = self.names.get(&key.lock).cloned().or_else(|| table.name_at(entry.place?));
                locks.extend(name.map(|name| (key.db, name)));
            }
        }
        locks.dedup();
        locks
    }

    fn insert(&self, key: Key, entry: &Entry, table: &mut Table<impl Storage>, now: Now) -> Option<Place> {
        let lock = LockId { hash: key.lock, db: key.db, name: self.names.get(&key.lock).map(|name| &**name) };
        table.insert(lock, &key.memo(entry), now)
    }

    /// Gives each lease that has no place one in `table`. Returns the places of all leases, for [`Self::set_places`].
    pub(super) fn store(&self, table: &mut Table<impl Storage>, now: Now) -> Vec<Option<Place>> {
        let store =
            |(key, entry): (&Key, &Entry)| entry.place.or_else(|| self.insert(*key, entry, table, now));
        self.leases.iter().map(store).collect()
    }

    /// Writes all leases to a draft. Returns their places, for [`Self::set_places`].
    pub(super) fn copy(
        &self,
        table: &Table<impl Storage>,
        draft: &mut Draft,
        now: Now,
    ) -> Vec<Option<Place>> {
        let copy = |(key, entry): (&Key, &Entry)| match entry.place {
            Some(place) => table.copy(place, draft),
            None => self.insert(*key, entry, draft, now),
        };
        self.leases.iter().map(copy).collect()
    }

    pub(super) fn set_places(&mut self, places: Vec<Option<Place>>) {
        if places.iter().all(Option::is_some) {
            self.names.clear();
        }
        self.leases.values_mut().zip(places).for_each(|(entry, place)| entry.place = place);
    }

    /// The file is gone, and with it the names. These leases are now recovered only when their lock is used.
    pub(super) fn forget_places(&mut self) {
        self.leases.values_mut().for_each(|entry| entry.place = None);
    }
}
