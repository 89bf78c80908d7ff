//! Schedules the checks for idle lock records. Time is divided into ticks, and each tick has a compact list of keys.
//!
//! An entry is only a hint, and is ignored unless the record at its key stores the same tick. So entries are never searched or
//! removed early, and scheduling is O(1). Only long names are indexed, so that deleting a lock frees its name at once.
//!
//! Every held lock has an entry, so the schedule also gives `LOCK.LIST` its names.

mod walk;

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::sync::Arc;
use alloc::vec::Vec;

pub(crate) use self::walk::Position;
use crate::bytes::{NUMBER_BYTES_MAX, Reader, put_bytes, put_number};
use crate::clock::{Instant, sooner};
use crate::ids::NameHash;

/// A tick is 2^17 µs, about 131 ms. 32 bits are enough for 17 years of uptime.
const TICK_BITS: u32 = 17;
/// The maximum size of a chunk. Small chunks are cheap to grow and waste little capacity.
const CHUNK_BYTES: usize = 4096;
/// Longer names are not kept in chunks.
const SHORT_NAME_BYTES: usize = 1024;

/// The number of a tick, counted from the clock's origin.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Tick(u32);

impl Tick {
    const fn of(at: Instant) -> Self {
        Self((at.micros() >> TICK_BITS) as u32 + 1)
    }

    const fn begins(self) -> Instant {
        Instant::from_micros((self.0 as i64) << TICK_BITS)
    }
}

/// The low 16 bits of a tick, as stored in a lock's record, or 0 if no check is scheduled.
/// The value wraps after 2.4 hours, so a check must not be scheduled more than an hour ahead.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ScheduledTick(u16);

impl ScheduledTick {
    const fn new(tick: Tick) -> Self {
        let low = tick.0 as u16;
        Self(if low == 0 { 1 } else { low })
    }

    /// Whether the record has an entry in the schedule. One that was renamed or moved has none until it changes.
    #[must_use]
    pub(crate) const fn is_set(self) -> bool {
        self.0 != 0
    }

    /// Whether a record must be scheduled (again) to be checked soon after `due`.
    #[must_use]
    pub const fn is_later_than(self, due: Instant) -> bool {
        let ahead = self.0.wrapping_sub(Self::new(Tick::of(due)).0);
        self.0 == 0 || (ahead != 0 && ahead < 1 << 15)
    }
}

/// Divides the entries of a tick, so that a listing can follow a held lock without also following all new ones.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Lane {
    /// Locks that were held or awaited at their last check.
    Lasting,
    /// All others.
    Recent,
}

/// A key that is due.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Due {
    /// Its tick, for comparison with the record's.
    pub scheduled: ScheduledTick,
    /// The database.
    pub db: u32,
    /// The key's name.
    pub name: Vec<u8>,
}

/// Prefix-compressed key names: each is stored without the prefix that it shares with the chunk's first name.
#[derive(Clone, Debug, Default)]
struct Chunk {
    bytes: Vec<u8>,
    first_len: usize,
    read: usize,
}

impl Chunk {
    /// The first chunk of a tick is not preallocated, because it may get only a few names.
    fn new(is_first: bool) -> Self {
        let capacity = if is_first { 0 } else { CHUNK_BYTES };
        Self { bytes: Vec::with_capacity(capacity), ..Self::default() }
    }

    fn first(&self) -> &[u8] {
        self.bytes.get(..self.first_len).unwrap_or_default()
    }

    fn has_room(&self, name: &[u8], shared: usize) -> bool {
        let needed = self.bytes.len() + name.len() - shared + 2 * NUMBER_BYTES_MAX;
        needed <= CHUNK_BYTES
    }

    /// The length of the prefix that `name` shares with the chunk's first name.
    fn shared(&self, name: &[u8]) -> usize {
        let first = self.first();
        // Compare eight bytes at a time, because this is on the hot path of a grant.
        let (ours, theirs) = (first.as_chunks::<8>().0, name.as_chunks::<8>().0);
        let alike = ours.iter().zip(theirs).take_while(|(one, other)| one == other).count() * 8;
        let rest = first.iter().zip(name).skip(alike);
        alike + rest.take_while(|(one, other)| one == other).count()
    }

    /// Appends a name that shares its first `shared` bytes with the first name.
    fn push(&mut self, name: &[u8], mut shared: usize) {
        if self.bytes.is_empty() {
            self.bytes.extend_from_slice(name);
            self.first_len = name.len();
            shared = name.len();
        }
        put_number(&mut self.bytes, shared as u64);
        put_bytes(&mut self.bytes, name.get(shared..).unwrap_or_default());
    }

    /// The two parts of the name at `offset`, which then moves on to the next name.
    fn read_at(&self, offset: &mut usize) -> Option<[&[u8]; 2]> {
        let mut reader = Reader::new(self.bytes.get(self.first_len.max(*offset)..)?);
        let shared = reader.number().ok()? as usize;
        let rest = reader.bytes(usize::MAX).ok()?;
        *offset = self.bytes.len() - reader.left();
        Some([self.first().get(..shared)?, rest])
    }

    fn next(&mut self) -> Option<Vec<u8>> {
        let mut offset = self.read;
        let name = self.read_at(&mut offset)?.concat();
        self.read = offset;
        Some(name)
    }
}

/// A database, the hash of a name, and the name.
type LongKey = (u32, NameHash, Arc<[u8]>);

#[cold]
fn long_key(db: u32, name: &[u8]) -> LongKey {
    (db, NameHash::of(name), name.into())
}

/// Keys with long names. Each is kept once.
#[derive(Debug, Default)]
struct LongKeys {
    ticks: BTreeMap<LongKey, Tick>,
    in_order: BTreeSet<(Tick, LongKey)>,
}

impl LongKeys {
    fn insert(&mut self, key: LongKey, tick: Tick) {
        self.remove(&key);
        self.ticks.insert(key.clone(), tick);
        self.in_order.insert((tick, key));
    }

    fn remove(&mut self, key: &LongKey) {
        if let Some((key, tick)) = self.ticks.remove_entry(key) {
            self.in_order.remove(&(tick, key));
        }
    }

    fn take_due(&mut self, now: Instant) -> Option<Due> {
        let (tick, key) = self.in_order.first().filter(|(tick, _)| tick.begins() <= now)?.clone();
        self.remove(&key);
        Some(Due { scheduled: ScheduledTick::new(tick), db: key.0, name: key.2.to_vec() })
    }
}

/// When to check which record.
#[derive(Debug, Default)]
pub struct IdleSchedule {
    /// By tick, lane and database.
    ticks: BTreeMap<(Tick, Lane, u32), Vec<Chunk>>,
    long: LongKeys,
}

impl IdleSchedule {
    /// Schedules a record to be checked soon after `due`. The record must keep the result.
    pub fn schedule(&mut self, db: u32, name: &[u8], due: Instant, lane: Lane) -> ScheduledTick {
        let tick = Tick::of(due);
        if name.len() > SHORT_NAME_BYTES {
            self.long.insert(long_key(db, name), tick);
            return ScheduledTick::new(tick);
        }
        let place = (tick, lane, db);
        let chunks = match self.ticks.last_entry() {
            // Most records are scheduled into the last tick: this saves the search.
            Some(last) if *last.key() == place => last.into_mut(),
            _ => self.ticks.entry(place).or_default(),
        };
        let shared = chunks.last().map_or(0, |chunk| chunk.shared(name));
        if !chunks.last().is_some_and(|chunk| chunk.has_room(name, shared)) {
            chunks.push(Chunk::new(chunks.is_empty()));
        }
        if let Some(chunk) = chunks.last_mut() {
            chunk.push(name, shared);
        }
        ScheduledTick::new(tick)
    }

    /// The earliest moment at which a record is due.
    #[must_use]
    pub fn next_due(&self) -> Option<Instant> {
        let short = self.ticks.first_key_value().map(|((tick, ..), _)| tick.begins());
        sooner(short, self.long.in_order.first().map(|(tick, _)| tick.begins()))
    }

    /// Removes the entry of a deleted record with a long name.
    /// An entry with a different tick is kept, because it belongs to a newer record at the same key.
    pub fn forget(&mut self, db: u32, name: &[u8], scheduled: ScheduledTick) {
        if name.len() > SHORT_NAME_BYTES {
            let key = long_key(db, name);
            if self.long.ticks.get(&key).is_some_and(|tick| ScheduledTick::new(*tick) == scheduled) {
                self.long.remove(&key);
            }
        }
    }

    /// Forgets the keys of one database, or of all.
    pub fn flush(&mut self, db: Option<u32>) {
        self.move_databases(|other| db.is_some_and(|db| db != other).then_some(other));
    }

    /// Takes out the next key that is due at `now`.
    pub fn take_due(&mut self, now: Instant) -> Option<Due> {
        if let Some(due) = self.long.take_due(now) {
            return Some(due);
        }
        while self.next_due().is_some_and(|due| due <= now) {
            let mut first = self.ticks.first_entry()?;
            let (tick, _, db) = *first.key();
            if let Some(name) = next_name(first.get_mut()) {
                return Some(Due { scheduled: ScheduledTick::new(tick), db, name });
            }
            first.remove();
        }
        None
    }

    /// The database and name of every record. Some may come twice, or be gone.
    pub fn keys(&self) -> impl Iterator<Item = (u32, Vec<u8>)> {
        let short = self.ticks.iter().flat_map(|(&(.., db), chunks)| {
            let mut chunks = chunks.clone();
            core::iter::from_fn(move || Some((db, next_name(&mut chunks)?)))
        });
        short.chain(self.long.ticks.keys().map(|(db, _, name)| (*db, name.to_vec())))
    }

    /// Swaps two databases, as SWAPDB does.
    pub fn swap(&mut self, one: u32, other: u32) {
        self.move_databases(|db| match db {
            _ if db == one => Some(other),
            _ if db == other => Some(one),
            _ => Some(db),
        });
    }

    /// Renumbers the databases, and drops the keys of those for which `new_number` returns `None`.
    fn move_databases(&mut self, new_number: impl Fn(u32) -> Option<u32>) {
        let Self { ticks, long } = core::mem::take(self);
        self.ticks = ticks
            .into_iter()
            .filter_map(|((tick, lane, db), chunks)| Some(((tick, lane, new_number(db)?), chunks)))
            .collect();
        for (tick, (db, hash, name)) in long.in_order {
            if let Some(db) = new_number(db) {
                self.long.insert((db, hash, name), tick);
            }
        }
    }
}

fn next_name(chunks: &mut Vec<Chunk>) -> Option<Vec<u8>> {
    loop {
        if let Some(name) = chunks.last_mut()?.next() {
            return Some(name);
        }
        chunks.pop();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn ms(ms: u64) -> Instant {
        Instant::from_micros(0).plus_ms(ms)
    }

    #[test]
    fn every_key_comes_out_once_and_not_before_its_time() {
        let mut schedule = IdleSchedule::default();
        for n in 0..10_000_u32 {
            schedule.schedule(n % 3, &n.to_le_bytes(), ms(u64::from(n % 7) * 1000), Lane::Recent);
        }
        let mut seen = Vec::new();
        for second in 0..8 {
            while let Some(due) = schedule.take_due(ms(second * 1000 + 500)) {
                let n = u32::from_le_bytes(due.name.as_slice().try_into().unwrap());
                assert_eq!(due.db, n % 3);
                assert!(u64::from(n % 7) <= second, "{n} came out at {second} s");
                seen.push(n);
            }
        }
        seen.sort_unstable();
        assert!(seen.iter().copied().eq(0..10_000));
        assert_eq!(schedule.next_due(), None);
    }

    #[test]
    fn swapped_databases() {
        let mut schedule = IdleSchedule::default();
        schedule.schedule(0, b"a", ms(1), Lane::Recent);
        schedule.schedule(1, b"b", ms(1), Lane::Recent);
        schedule.schedule(2, b"c", ms(1), Lane::Recent);
        schedule.swap(0, 1);
        let mut out: Vec<(u32, Vec<u8>)> =
            core::iter::from_fn(|| schedule.take_due(ms(1000))).map(|d| (d.db, d.name)).collect();
        out.sort();
        assert_eq!(out, [(0, b"b".to_vec()), (1, b"a".to_vec()), (2, b"c".to_vec())]);
    }

    #[test]
    fn names_that_begin_alike_take_few_bytes() {
        let mut schedule = IdleSchedule::default();
        let names: Vec<Vec<u8>> =
            (0..100_u32).map(|n| alloc::format!("lock:{{order:{n:010}}}").into_bytes()).collect();
        for name in names.iter().chain([&Vec::new(), &b"lock:{order:".to_vec(), &alloc::vec![b'x'; 70_000]]) {
            schedule.schedule(0, name, ms(1), Lane::Recent);
        }
        let bytes: usize = schedule.ticks.values().flatten().take(1).map(|chunk| chunk.bytes.len()).sum();
        assert!(bytes < 600, "{bytes} bytes for {} of {}", names.len(), names[0].len());
        let mut out: Vec<Vec<u8>> =
            core::iter::from_fn(|| schedule.take_due(ms(1000))).map(|due| due.name).collect();
        out.sort();
        assert_eq!(out[0], b"");
        assert_eq!(out[1], b"lock:{order:");
        assert_eq!(out[2..102], names);
        assert_eq!(out[102].len(), 70_000);
    }

    #[test]
    fn a_long_name_that_is_scheduled_again_and_again_takes_few_bytes() {
        for len in [500, SHORT_NAME_BYTES] {
            let mut schedule = IdleSchedule::default();
            let name = alloc::vec![b'x'; len];
            for _ in 0..1_000 {
                schedule.schedule(0, &name, ms(1), Lane::Recent);
            }
            let bytes: usize = schedule.ticks.values().flatten().map(|chunk| chunk.bytes.capacity()).sum();
            assert!(bytes < 4 * len + 40_000, "{bytes} bytes for 1,000 times {len}");
            let due = core::iter::from_fn(|| schedule.take_due(ms(1000)));
            assert_eq!(due.filter(|due| due.name == name).count(), 1_000);
        }
    }

    #[test]
    fn a_very_long_name_is_kept_once_and_only_for_its_record() {
        let (mut schedule, name) = (IdleSchedule::default(), [b'x'; SHORT_NAME_BYTES + 1]);
        let earlier = schedule.schedule(0, &name, ms(1), Lane::Recent);
        let scheduled = schedule.schedule(0, &name, ms(1000), Lane::Recent);
        schedule.forget(0, &name, earlier);
        schedule.schedule(1, &name, ms(1000), Lane::Recent);
        schedule.forget(1, &name, scheduled);
        schedule.schedule(2, &name, ms(1000), Lane::Recent);
        schedule.flush(Some(2));
        schedule.swap(0, 3);
        assert_eq!(schedule.take_due(ms(500)), None);
        assert_eq!(schedule.take_due(ms(2000)), Some(Due { scheduled, db: 3, name: name.to_vec() }));
        assert_eq!(schedule.next_due(), None);
    }

    #[test]
    fn a_record_that_is_due_sooner_is_scheduled_again() {
        let mut schedule = IdleSchedule::default();
        for now in [0, 8_589_000, 1 << 38] {
            let scheduled = schedule.schedule(0, b"a", ms(now + 60_000), Lane::Recent);
            assert!(scheduled.is_later_than(ms(now + 59_000)));
            assert!(!scheduled.is_later_than(ms(now + 60_000)));
            assert!(!scheduled.is_later_than(ms(now + 61_000)));
            assert!(ScheduledTick::default().is_later_than(ms(now)), "it is not scheduled at all");
        }
    }
}
