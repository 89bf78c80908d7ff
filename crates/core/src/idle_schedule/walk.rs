//! Reads the names of one database in several steps, while the schedule keeps changing.
//!
//! A walk follows the ticks of one lane, up to the last tick that existed when it began. An entry leaves its place only when its
//! tick is due, and a held lock then gets a later one in [`Lane::Lasting`]. A listing therefore walks that lane last. There, if
//! the walk's own tick has become due, the walk must go on to the tick that is now the last. So a listing ends if it gets through
//! the lasting locks faster than the clock does, however many other locks come and go.

use alloc::sync::Arc;
use alloc::vec::Vec;
use core::iter;

use super::{CHUNK_BYTES, Chunk, IdleSchedule, Lane, Tick};
use crate::clock::Instant;
use crate::ids::NameHash;

/// Enough to tell the ticks of nine hours apart.
const TICK_BITS: u32 = 18;
/// Enough for two minutes.
const TICKS_LEFT_BITS: u32 = 10;
const CHUNK_BITS: u32 = 21;
const ENTRY_BITS: u32 = CHUNK_BYTES.ilog2();

/// The end of the walk is too far away to be stored.
const MANY_TICKS: u32 = (1 << TICKS_LEFT_BITS) - 1;

/// Where a walk continues, and where it ends.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Position {
    /// Only the low bits.
    tick: u32,
    ticks_left: u32,
    chunk: u32,
    entry: u32,
}

impl Position {
    /// The size of [`Self::number`].
    pub(crate) const BITS: u32 = TICK_BITS + TICKS_LEFT_BITS + CHUNK_BITS + ENTRY_BITS;

    fn new(tick: Tick, last: Tick, chunk: usize, entry: usize) -> Self {
        let ticks_left = (last.0 - tick.0).min(MANY_TICKS);
        Self { tick: tick.0 % (1 << TICK_BITS), ticks_left, chunk: chunk as u32, entry: entry as u32 }
    }

    pub(crate) const fn number(self) -> u64 {
        let ticks = (self.tick as u64) << TICKS_LEFT_BITS | self.ticks_left as u64;
        (ticks << CHUNK_BITS | self.chunk as u64) << ENTRY_BITS | self.entry as u64
    }

    pub(crate) const fn from_number(mut number: u64) -> Self {
        let entry = take_bits(&mut number, ENTRY_BITS);
        let chunk = take_bits(&mut number, CHUNK_BITS);
        let ticks_left = take_bits(&mut number, TICKS_LEFT_BITS);
        Self { tick: take_bits(&mut number, TICK_BITS), ticks_left, chunk, entry }
    }

    /// The first and the last tick of the rest of the walk. `newest` is the schedule's last tick.
    fn ticks(self, lane: Lane, newest: Tick, now: Instant) -> (Tick, Tick) {
        let behind = newest.0.wrapping_sub(self.tick) % (1 << TICK_BITS);
        let first = Tick(newest.0.saturating_sub(behind));
        let goes_on = (lane == Lane::Lasting && first.begins() <= now) || self.ticks_left == MANY_TICKS;
        (first, if goes_on { newest } else { Tick(first.0 + self.ticks_left) })
    }
}

const fn take_bits(number: &mut u64, bits: u32) -> u32 {
    let low = *number % (1 << bits);
    *number >>= bits;
    low as u32
}

impl IdleSchedule {
    /// The short names of a database in one lane from a position on, or from the beginning. Some may come twice, or be gone.
    pub(crate) fn names_from(
        &self,
        db: u32,
        lane: Lane,
        from: Option<Position>,
        now: Instant,
    ) -> impl Iterator<Item = (Position, Vec<u8>)> {
        let newest = self.ticks.last_key_value().map_or(Tick(0), |((tick, ..), _)| *tick);
        let (first, last) = from.map_or((Tick(0), newest), |from| from.ticks(lane, newest, now));
        self.ticks_from(db, lane, first).take_while(move |(tick, _)| *tick <= last).flat_map(
            move |(tick, chunks)| {
                let from = from.filter(|_| tick == first);
                let names =
                    names_of(chunks, from.map_or((0, 0), |from| (from.chunk as usize, from.entry as usize)));
                names.map(move |(chunk, entry, name)| (Position::new(tick, last, chunk, entry), name))
            },
        )
    }

    /// Takes two lookups for each tick, however many databases have entries.
    fn ticks_from(&self, db: u32, lane: Lane, mut from: Tick) -> impl Iterator<Item = (Tick, &[Chunk])> {
        iter::from_fn(move || {
            let (&(tick, ..), _) = self.ticks.range((from, Lane::Lasting, 0)..).next()?;
            from = Tick(tick.0 + 1);
            Some((tick, self.ticks.get(&(tick, lane, db)).map_or(&[][..], Vec::as_slice)))
        })
    }

    /// The long names of a database, in the order of their hashes.
    pub(crate) fn long_names_from(&self, db: u32, from: NameHash) -> impl Iterator<Item = (NameHash, &[u8])> {
        let later = self.long.ticks.range((db, from, Arc::default())..).map(|(key, _)| key);
        later.take_while(move |(other, ..)| *other == db).map(|(_, hash, name)| (*hash, &**name))
    }
}

/// The names of a tick from a chunk and an entry on, each with those two numbers.
fn names_of(
    chunks: &[Chunk],
    (first_chunk, first_entry): (usize, usize),
) -> impl Iterator<Item = (usize, usize, Vec<u8>)> {
    chunks.iter().enumerate().skip(first_chunk).flat_map(move |(index, chunk)| {
        let mut offset = 0;
        let entries = iter::from_fn(move || chunk.read_at(&mut offset)).enumerate();
        let skipped = if index == first_chunk { first_entry } else { 0 };
        entries.skip(skipped).map(move |(entry, parts)| (index, entry, parts.concat()))
    })
}
