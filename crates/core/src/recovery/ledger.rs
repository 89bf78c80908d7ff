//! Which leases are in the file, and which ones the keyspace may lack.

use alloc::boxed::Box;
use alloc::collections::BTreeMap;
use alloc::collections::btree_map::Entry::{Occupied, Vacant};
use alloc::vec::Vec;
use core::cmp::Reverse;
use core::ops::Bound::{Excluded, Unbounded};

use super::format::{self, Doubt, Header, LockId};
use super::memo::{Memo, hash};
use super::table::{Place, Storage, Table};
use crate::clock::{Instant, Now};
use crate::lock::Lock;

/// How many leases, and how many missing locks, one sweep looks at.
const SWEPT: usize = 1000;

/// Identifies a lease. The time of the grant comes first, so that new leases touch only memory that is in the processor's cache.
type LeaseKey = (Reverse<Instant>, u64);

/// The entry of a lease that the keyspace has.
#[derive(Debug)]
struct Recorded {
    place: Place,
    db: u32,
    ends: Instant,
}

/// The leases of one lock from before a start or an eviction, until a transaction has recovered them.
#[derive(Debug)]
struct Missing {
    db: u32,
    name: Option<Box<[u8]>>,
    leases: Vec<(Memo, Option<Place>)>,
}

/// A server's leases outside its keyspace. Without a file, it knows only those of evicted locks.
#[derive(Debug, Default)]
pub struct Ledger<S> {
    table: Table<S>,
    recorded: BTreeMap<LeaseKey, Recorded>,
    /// By the hash of the lock.
    missing: BTreeMap<u64, Missing>,
    /// The hash and the leases of the lock that last left its key. The server says only afterwards that it was evicted.
    unlinked: Option<(u64, Vec<Memo>)>,
    /// Where the last sweep stopped.
    swept_recorded: Option<LeaseKey>,
    swept_missing: Option<u64>,
    /// Whether to create a file. One that exists is kept up to date in any case.
    pub needs_file: bool,
    /// How often a lease could not be stored. That fails no command, because a server may run without a disk.
    pub unrecorded: u64,
}

impl<S: Storage> Ledger<S> {
    /// The ledger of a server that starts. `found` is the file that the last process left, which is written anew.
    /// `boot` identifies the host's boot.
    pub fn open(storage: S, found: Option<&[u8]>, boot: u64, now: Now) -> (Self, Option<Doubt>) {
        let mut ledger = Self {
            table: Table::new(storage, Header { boot, ..Header::default() }),
            recorded: BTreeMap::new(),
            missing: BTreeMap::new(),
            unlinked: None,
            swept_recorded: None,
            swept_missing: None,
            needs_file: false,
            unrecorded: 0,
        };
        let Some(found) = found else { return (ledger, None) };
        let format::Contents { header, leases, doubt } = format::read(found, boot, now);
        // If the process dies before it has stored all leases again, the next one must wait for them.
        let unsure_until = header.unsure_until.max(now.mono.plus_ms(header.longest_ms));
        ledger.table.header = Header { unsure_until, ..header };
        ledger.table.grow();
        for (lock, memo) in leases {
            ledger.add_missing(lock, memo, now);
        }
        ledger.table.header.unsure_until = header.unsure_until;
        ledger.table.store_header();
        (ledger, doubt)
    }

    /// The file.
    pub const fn storage(&mut self) -> &mut S {
        &mut self.table.storage
    }

    /// No lock may be granted before this, because the file that was found may lack its lease.
    pub const fn unsure_until(&self) -> Instant {
        self.table.header.unsure_until
    }

    const fn uses_file(&self) -> bool {
        self.needs_file || self.table.exists()
    }

    /// Stores the memos of a transaction. This must precede its replies.
    pub fn record(&mut self, db: u32, name: &[u8], memos: &[Memo], now: Now) {
        if memos.is_empty() || !self.uses_file() {
            return;
        }
        let lock = LockId::new(db, name);
        for memo in memos {
            let (ends, is_live) = (memo.lease.ends, memo.lease.is_live(now.mono));
            match self.recorded.entry((Reverse(memo.since), lock.hash ^ memo.owner)) {
                Occupied(mut known) if is_live => {
                    known.get_mut().ends = ends;
                    self.table.update(known.get().place, lock, memo, now);
                }
                Occupied(known) => self.table.erase(known.remove().place),
                Vacant(new) if is_live => match self.table.insert(lock, memo, now) {
                    Some(place) => _ = new.insert(Recorded { place, db, ends }),
                    None => self.unrecorded += 1,
                },
                Vacant(_) => {}
            }
        }
    }

    /// How many locks have leases to recover.
    pub fn missing_count(&self) -> usize {
        self.missing.len()
    }

    /// What the lock's next transaction must [recover](crate::transaction::Transaction::recover), if anything.
    pub fn missing(&self, db: u32, name: &[u8]) -> Option<Vec<Memo>> {
        if self.missing.is_empty() {
            return None;
        }
        let missing = self.missing.get(&hash(db.into(), name))?;
        Some(missing.leases.iter().map(|(memo, _)| *memo).collect())
    }

    /// Forgets a lock's missing leases. After a recovery, record its memos first, so that the file has them at all times.
    pub fn forget_missing(&mut self, db: u32, name: &[u8]) {
        if let Some(missing) = self.missing.remove(&hash(db.into(), name)) {
            missing.erase(&mut self.table);
        }
    }

    /// Keeps a lock's missing leases for its first use, but no longer returns it from [`Ledger::sweep`].
    pub fn postpone(&mut self, db: u32, name: &[u8]) {
        if let Some(missing) = self.missing.get_mut(&hash(db.into(), name)) {
            missing.name = None;
        }
    }

    fn add_missing(&mut self, lock: LockId<'_>, memo: Memo, now: Now) {
        let place = if self.uses_file() { self.table.insert(lock, &memo, now) } else { None };
        let new = || Missing { db: lock.db, name: lock.name.map(Box::from), leases: Vec::with_capacity(1) };
        self.missing.entry(lock.hash).or_insert_with(new).leases.push((memo, place));
    }

    /// A lock leaves its key, which ends its leases unless [`Ledger::evicted`] follows.
    pub fn unlinked(&mut self, db: u32, name: &[u8], lock: &Lock, now: Now) {
        let mut leases = Vec::new();
        for memo in lock.holders().map(|holder| Memo::of(&holder)) {
            self.record(db, name, &[memo.ended()], now);
            leases.extend(memo.lease.is_live(now.mono).then_some(memo));
        }
        // A record without live holders may be dropped as idle, which must not end a lease that it has missed.
        if !leases.is_empty() {
            leases.extend(self.missing(db, name).unwrap_or_default());
            self.forget_missing(db, name);
        }
        self.unlinked = (!leases.is_empty()).then(|| (hash(db.into(), name), leases));
    }

    /// The server has evicted a key of any type. If it was a held lock, its leases are now missing.
    pub fn evicted(&mut self, db: u32, name: &[u8], now: Now) {
        let Some((unlinked, leases)) = self.unlinked.take() else { return };
        let lock = LockId::new(db, name);
        if lock.hash == unlinked {
            leases.into_iter().for_each(|memo| self.add_missing(lock, memo, now));
        }
    }

    /// Forgets the leases of a database, or of all databases.
    pub fn flush(&mut self, db: Option<u32>) {
        let is_flushed = |other| db.is_none_or(|db| db == other);
        let databases = self.recorded.values().map(|lease| lease.db);
        if db.is_none() || databases.chain(self.missing.values().map(|lock| lock.db)).all(is_flushed) {
            self.missing.clear();
            return self.remove_file();
        }
        for lease in self.recorded.values().filter(|lease| is_flushed(lease.db)) {
            self.table.erase(lease.place);
        }
        for lock in self.missing.values().filter(|lock| is_flushed(lock.db)) {
            lock.erase(&mut self.table);
        }
        self.recorded.retain(|_, lease| !is_flushed(lease.db));
        self.missing.retain(|_, lock| !is_flushed(lock.db));
    }

    /// Looks at the next few leases, and frees those that have expired.
    /// Returns the database and name of some locks that have leases to recover.
    pub fn sweep(&mut self, now: Instant) -> Vec<(u32, Box<[u8]>)> {
        self.unlinked = None;
        for key in next_keys(&self.recorded, &mut self.swept_recorded, |lease| lease.ends <= now) {
            self.recorded.remove(&key).inspect(|lease| self.table.erase(lease.place));
        }
        let mut names = Vec::new();
        for key in next_keys(&self.missing, &mut self.swept_missing, |_| true) {
            let Occupied(lock) = self.missing.entry(key) else { continue };
            if lock.get().is_live(now) {
                names.extend(lock.get().name.clone().map(|name| (lock.get().db, name)));
            } else {
                lock.remove().erase(&mut self.table);
            }
        }
        names
    }

    /// Deletes the file. If one is needed, the next lease creates it again.
    pub fn remove_file(&mut self) {
        self.table.remove();
        self.recorded.clear();
        self.missing.values_mut().flat_map(|lock| &mut lock.leases).for_each(|(_, place)| *place = None);
    }

    /// Gives up a file that has missed changes. It would bring back leases that were released.
    pub fn abandon_file(&mut self) {
        self.unrecorded += self.recorded.len().max(1) as u64;
        self.remove_file();
    }

    /// A clean shutdown. `is_saved` says that the next start will load the whole keyspace.
    pub fn close(&mut self, is_saved: bool, now: Instant) {
        if now < self.unsure_until() {
            return;
        }
        let loses_leases = !is_saved && self.recorded.values().any(|lease| lease.ends > now);
        if loses_leases || self.missing.values().any(|lock| lock.is_live(now)) {
            // The file is complete, so an orderly reboot needs no wait.
            self.table.header.longest_ms = 0;
            self.table.store_header();
        } else {
            self.remove_file();
        }
    }
}

impl Missing {
    fn is_live(&self, now: Instant) -> bool {
        self.leases.iter().any(|(memo, _)| memo.lease.is_live(now))
    }

    fn erase(&self, table: &mut Table<impl Storage>) {
        self.leases.iter().filter_map(|(_, place)| *place).for_each(|place| table.erase(place));
    }
}

/// The wanted keys among the next [`SWEPT`] after `last`. At the end of the map, the next call starts over.
fn next_keys<K: Ord + Copy, V>(
    map: &BTreeMap<K, V>,
    last: &mut Option<K>,
    is_wanted: impl Fn(&V) -> bool,
) -> Vec<K> {
    let mut keys = Vec::new();
    let next = map.range((last.take().map_or(Unbounded, Excluded), Unbounded));
    for (count, (key, value)) in (1..=SWEPT).zip(next) {
        *last = (count == SWEPT).then_some(*key);
        keys.extend(is_wanted(value).then_some(*key));
    }
    keys
}
