//! Which leases are in the file, and which ones the keyspace may lack.

use alloc::boxed::Box;
use alloc::collections::BTreeMap;
use alloc::collections::btree_map::Entry::{Occupied, Vacant};
use alloc::vec::Vec;
use core::cmp::Reverse;
use core::mem;

use super::format::{self, Doubt, Header, LockId, WAIT_MS_MAX};
use super::memo::{Memo, OwnerId};
use super::missing::Missing;
use super::storage::Storage;
use super::sweep::next_keys;
use super::table::{Place, Table};
use crate::clock::{Instant, Now};
use crate::hash::hash;
use crate::lock::Lock;
use crate::step_aside::Unsaved;

/// How long a file stays mostly free before it shrinks. A burst that is still ending would make the copy larger.
const SHRINK_AFTER_MS: u64 = 5000;

/// Identifies a lease. The time of the grant comes first, so that new leases touch only memory that is in the processor's cache.
type LeaseKey = (Reverse<Instant>, u64);

/// The entry of a lease that the keyspace has.
#[derive(Debug)]
struct Recorded {
    place: Place,
    db: u32,
    ends: Instant,
}

/// A server's leases outside its keyspace. Without a file, it knows only those of evicted locks.
#[derive(Debug, Default)]
pub struct Ledger<S> {
    table: Table<S>,
    recorded: BTreeMap<LeaseKey, Recorded>,
    missing: Missing,
    /// The hash and the leases of the lock that last left its key. The server says only afterwards that it was evicted.
    unlinked: Option<(u64, Vec<Memo>)>,
    /// Where the last sweep stopped.
    swept: Option<LeaseKey>,
    mostly_free_since: Option<Instant>,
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
            missing: Missing::default(),
            unlinked: None,
            swept: None,
            mostly_free_since: None,
            needs_file: false,
            unrecorded: 0,
        };
        let Some(found) = found else { return (ledger, None) };
        let format::Contents { header, leases, doubt } = format::read(found, boot, now);
        (ledger.table.header, ledger.missing) = (header, Missing::found(leases));
        ledger.table.has_failed = !ledger.rewrite(now);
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
            match self.recorded.entry((Reverse(memo.since), lock.hash ^ memo.owner.0)) {
                Occupied(mut known) => {
                    // A power cut must not bring back a long lease that has ended or was shortened.
                    self.table.needs_sync |= known.get().ends > now.mono.plus_ms(WAIT_MS_MAX);
                    if is_live {
                        known.get_mut().ends = ends;
                        self.table.update(known.get().place, lock, memo, now);
                    } else {
                        self.table.erase(known.remove().place);
                    }
                }
                Vacant(new) if is_live => match self.table.insert(lock, memo, now) {
                    Some(place) => _ = new.insert(Recorded { place, db, ends }),
                    None => self.unrecorded += 1,
                },
                Vacant(_) => {}
            }
        }
    }

    /// What the last process left unsaved, or what this one has stored since.
    pub const fn unsaved(&self) -> Option<Unsaved> {
        self.table.header.unsaved
    }

    /// Stores what a crash could lose. This must precede the replies that it covers.
    pub fn store_unsaved(&mut self, unsaved: Option<Unsaved>) {
        self.table.header.unsaved = unsaved.filter(|_| self.uses_file());
        if self.table.exists() {
            self.table.store_unsaved();
        } else if self.unsaved().is_some() && !self.table.has_failed {
            self.table.grow();
        }
    }

    /// How many locks have leases to recover. This takes linear time.
    pub fn missing_count(&self) -> usize {
        self.missing.lock_count()
    }

    /// How many of the keyspace's leases are in the file. Expired ones count until the sweep has reached them.
    pub fn recorded_leases(&self) -> usize {
        self.recorded.len()
    }

    /// How many leases are yet to be recovered.
    pub fn missing_leases(&self) -> usize {
        self.missing.len()
    }

    /// What the lock's next transaction must [recover](crate::transaction::Transaction::recover), if anything.
    #[inline]
    pub fn missing(&self, db: u32, name: &[u8]) -> Option<Vec<Memo>> {
        if self.missing.len() == 0 {
            return None;
        }
        Some(self.missing.memos(hash(db.into(), name))).filter(|memos| !memos.is_empty())
    }

    /// Forgets a lock's missing leases. After a recovery, record its memos first, so that the file has them at all times.
    pub fn forget_missing(&mut self, db: u32, name: &[u8]) {
        self.missing.forget(hash(db.into(), name), &mut self.table);
    }

    /// Keeps a lock's missing leases for its first use, but no longer returns it from [`Ledger::sweep`].
    pub fn postpone(&mut self, db: u32, name: &[u8]) {
        self.missing.postpone(hash(db.into(), name));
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
            let missing = self.missing(db, name).unwrap_or_default();
            // The file knows better who has a lease whose owner has changed.
            let owners: BTreeMap<u64, OwnerId> =
                missing.iter().map(|memo| (memo.token, memo.owner)).collect();
            leases.retain(|memo| owners.get(&memo.token).is_none_or(|owner| *owner == memo.owner));
            leases.extend(missing);
            self.forget_missing(db, name);
        }
        self.unlinked = (!leases.is_empty()).then(|| (hash(db.into(), name), leases));
    }

    /// The server has evicted a key of any type. If it was a held lock, its leases are now missing, and this returns `true`.
    pub fn evicted(&mut self, db: u32, name: &[u8], now: Now) -> bool {
        let Some((unlinked, leases)) = self.unlinked.take() else { return false };
        let lock = LockId::new(db, name);
        if lock.hash != unlinked {
            return false;
        }
        for memo in leases {
            let place = if self.uses_file() { self.table.insert(lock, &memo, now) } else { None };
            self.unrecorded += u64::from(place.is_none() && self.uses_file());
            self.missing.add(lock, &memo, place, &mut self.table);
        }
        true
    }

    /// Forgets the leases of a database, or of all databases.
    pub fn flush(&mut self, db: Option<u32>) {
        let mut databases = self.recorded.values().map(|lease| lease.db).chain(self.missing.databases());
        let one_of_several = db.filter(|db| databases.any(|other| other != *db));
        drop(databases);
        let Some(db) = one_of_several else {
            self.missing = Missing::default();
            self.remove_file();
            return self.store_unsaved(self.unsaved());
        };
        for lease in self.recorded.values().filter(|lease| lease.db == db) {
            self.table.erase(lease.place);
        }
        self.recorded.retain(|_, lease| lease.db != db);
        self.missing.forget_database(db, &mut self.table);
    }

    /// Looks at the next few leases, and frees those that have expired.
    /// Returns the database and name of some locks that have leases to recover.
    pub fn sweep(&mut self, now: Instant) -> Vec<(u32, Box<[u8]>)> {
        self.unlinked = None;
        for key in next_keys(&self.recorded, &mut self.swept, |lease| lease.ends <= now) {
            self.recorded.remove(&key).inspect(|lease| self.table.erase(lease.place));
        }
        self.missing.sweep(&mut self.table, now)
    }

    /// Puts a new file without free entries in place of the current one, which stays valid if that fails.
    pub fn rewrite(&mut self, now: Now) -> bool {
        let mut draft = self.table.draft();
        let recorded = self.recorded.values().map(|lease| self.table.copy(lease.place, &mut draft));
        let Some(recorded) = recorded.collect::<Option<Vec<Place>>>() else { return false };
        let missing = self.missing.copy(&self.table, &mut draft, now);
        if !self.table.replace(draft) {
            return false;
        }
        self.recorded.values_mut().zip(recorded).for_each(|(lease, place)| lease.place = place);
        self.missing.set_places(missing);
        true
    }

    /// Rewrites a file that has been mostly free for a while.
    pub fn shrink(&mut self, now: Now) {
        let since = self.mostly_free_since.take().unwrap_or(now.mono);
        if !self.table.is_mostly_free() {
            return;
        }
        if now.mono.since_ms(since) < SHRINK_AFTER_MS {
            self.mostly_free_since = Some(since);
        } else {
            self.rewrite(now);
        }
    }

    /// Whether the file lacks something that could not be stored.
    pub const fn is_incomplete(&self) -> bool {
        self.table.has_failed && self.uses_file()
    }

    /// If the file is incomplete, tries whether it can be written again.
    /// After `true`, call [`Ledger::store_missing`] and record the keyspace's leases anew.
    pub fn repair(&mut self) -> bool {
        self.is_incomplete() && self.table.grow()
    }

    /// Stores the missing leases that the file lacks.
    pub fn store_missing(&mut self, now: Now) {
        if self.uses_file() {
            let places = self.missing.store(&mut self.table, now);
            self.missing.set_places(places);
        }
    }

    /// Whether the file must be synced, because the wait after a power cut would not make up for a recent change.
    pub const fn take_sync_request(&mut self) -> bool {
        mem::replace(&mut self.table.needs_sync, false)
    }

    /// Deletes the file. If one is needed, the next lease creates it again.
    pub fn remove_file(&mut self) {
        self.table.remove();
        self.recorded.clear();
        self.missing.forget_places();
    }

    /// Gives up a file that has missed changes. It would bring back leases that were released.
    pub fn abandon_file(&mut self) {
        self.unrecorded += self.recorded.len().max(1) as u64;
        self.remove_file();
        self.table.has_failed = true;
    }

    /// A clean shutdown. `is_saved` says that the next start will load the whole keyspace.
    pub fn close(&mut self, is_saved: bool, now: Instant) {
        if now < self.unsure_until() {
            return;
        }
        let loses_leases = !is_saved && self.recorded.values().any(|lease| lease.ends > now);
        if loses_leases || self.missing.has_live(now) || self.unsaved().is_some() {
            // The file is complete, so an orderly reboot needs no wait.
            self.table.header.longest_ms = 0;
            self.table.store_header();
        } else {
            self.remove_file();
        }
    }
}
