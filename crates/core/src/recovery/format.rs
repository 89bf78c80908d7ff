//! The format of the lease file, which docs/internals/formats.md describes. Any bytes can be read.

use alloc::vec::Vec;
use core::fmt;

use super::memo::{Memo, OwnerId, Status};
use crate::clock::{Instant, Now, Wall};
use crate::event::Lease;
use crate::hash::hash;
use crate::ids::{Mode, Token};
use crate::limits;
use crate::owner::padded;
use crate::step_aside::{Position, Unsaved};

/// The file consists of cells. The first ones have the header, and each entry takes one or more of the others.
pub(super) const CELL_BYTES: usize = 64;
pub(super) const HEADER_CELLS: usize = 2;
/// The header has five fields, and then what a crash could lose.
pub(super) const UNSAVED_WORD: usize = 5;
pub(super) const CELLS_PER_ENTRY_MAX: usize = 16;
/// An entry has five fields, the lease's end, and then the lock's name.
pub(super) const END_WORD: usize = 5;
pub(super) const NAME_WORD: usize = 6;
const NAME_BYTES_MAX: usize = CELLS_PER_ENTRY_MAX * CELL_BYTES - NAME_WORD * 8;

const MAGIC: [u8; 8] = *b"LFLEASE2";
/// Its header has one cell, with only the five fields.
const MAGIC_OF_VERSION_1: [u8; 8] = *b"LFLEASE1";
/// The length of the name shares a word with the lease's length, which has these bits.
const LENGTH_BITS: u32 = 48;
/// The highest of them marks a finished job.
const FINISHED_BIT: u64 = 1 << (LENGTH_BITS - 1);
/// Other modes are the `n` of `LIMIT n`.
const EXCLUSIVE: u32 = 0;
const SHARED: u32 = u32::MAX;
const BROKEN: u32 = u32::MAX - 1;

/// Bounds the wait for leases that a file may lack. A longer lease is synced instead.
pub(super) const WAIT_MS_MAX: u64 = 90_000;

/// Why a file may lack leases.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Doubt {
    /// The kernel may not have written the latest entries.
    HostCrashed,
    /// Some of it is missing or makes no sense.
    Damaged,
    /// None of it can be read.
    UnknownVersion,
}

impl fmt::Display for Doubt {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.write_str(match self {
            Self::HostCrashed => "the host has crashed",
            Self::Damaged => "it is damaged",
            Self::UnknownVersion => "a newer lockfence wrote it",
        })
    }
}

#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Header {
    /// The longest lease so far, up to [`WAIT_MS_MAX`].
    pub(super) longest_ms: u64,
    /// Until then, leases that the file lacks may be live. The module's clock is the host's uptime, so this survives a restart.
    pub(super) unsure_until: Instant,
    /// Identifies the host's boot.
    pub(super) boot: u64,
    /// The size of the file.
    pub(super) cells: usize,
    pub(super) unsaved: Option<Unsaved>,
}

impl Header {
    pub(super) fn fields(self) -> [u64; UNSAVED_WORD] {
        let unsure_until_ms = self.unsure_until.left_ms(Instant::default());
        [u64::from_le_bytes(MAGIC), self.longest_ms, unsure_until_ms, self.boot, self.cells as u64]
    }

    /// If the process dies between two of these words, they still ask for no less than clients were told.
    pub(super) fn unsaved_words(self) -> [u64; 4] {
        let Some(Unsaved { confirmed, written, waiting_since }) = self.unsaved else { return [0; 4] };
        let since_ms = waiting_since.map_or(0, |since| since.left_ms(Instant::default()));
        [confirmed.history, confirmed.offset, written, since_ms]
    }
}

fn read_unsaved(header: &[u8]) -> Option<Unsaved> {
    let [.., history, offset, written, since_ms] = words::<{ UNSAVED_WORD + 4 }>(header);
    let waiting_since = (since_ms > 0).then(|| Instant::default().plus_ms(since_ms));
    let unsaved = Unsaved { confirmed: Position { history, offset }, written, waiting_since };
    (1..=offset).contains(&written).then_some(unsaved)
}

/// A lock, as the file knows it.
#[derive(Clone, Copy, Debug)]
pub(super) struct LockId<'a> {
    pub(super) hash: u64,
    pub(super) db: u32,
    /// `None` if it does not fit into an entry.
    pub(super) name: Option<&'a [u8]>,
}

impl<'a> LockId<'a> {
    pub(super) fn new(db: u32, name: &'a [u8]) -> Self {
        Self { hash: hash(db.into(), name), db, name: (name.len() <= NAME_BYTES_MAX).then_some(name) }
    }

    /// The size of each entry of this lock.
    pub(super) fn cells(self) -> usize {
        cells_for(self.name.unwrap_or_default().len())
    }

    pub(super) fn name_words(self) -> impl Iterator<Item = u64> {
        self.name.unwrap_or_default().chunks(8).map(|bytes| u64::from_le_bytes(padded(bytes)))
    }

    /// The words of an entry before the lease's end.
    pub(super) fn fields(self, memo: &Memo) -> [u64; END_WORD] {
        let mode = mode_number(memo.status);
        let mark = if memo.is_finished { FINISHED_BIT } else { 0 };
        let lengths =
            (self.name.unwrap_or_default().len() as u64) << LENGTH_BITS | mark | memo.lease.length_ms;
        [self.hash, memo.owner.0, memo.token, u64::from(self.db) << 32 | u64::from(mode), lengths]
    }
}

pub(super) const fn mode_number(status: Status) -> u32 {
    match status {
        Status::Held(Mode::Exclusive) => EXCLUSIVE,
        Status::Held(Mode::Shared) => SHARED,
        Status::Held(Mode::Limit(n)) => n,
        Status::Broken => BROKEN,
    }
}

pub(super) const fn status_of(number: u32) -> Status {
    match number {
        EXCLUSIVE => Status::Held(Mode::Exclusive),
        SHARED => Status::Held(Mode::Shared),
        BROKEN => Status::Broken,
        n => Status::Held(Mode::Limit(n)),
    }
}

const fn cells_for(name_bytes: usize) -> usize {
    (NAME_WORD * 8 + name_bytes).div_ceil(CELL_BYTES)
}

/// What a server that starts learns from a file.
#[derive(Debug)]
pub(super) struct Contents<'a> {
    /// The header with which the new process continues.
    pub(super) header: Header,
    pub(super) leases: Vec<(LockId<'a>, Memo)>,
    pub(super) doubt: Option<Doubt>,
}

pub(super) fn read(bytes: &[u8], boot: u64, now: Now) -> Contents<'_> {
    let [magic, longest_ms, unsure_until_ms, written_in, cells] = words(bytes);
    let (host_start, longest_ms) = (Instant::default(), longest_ms.min(WAIT_MS_MAX));
    let mut header = Header { boot, ..Header::default() };
    let magic = magic.to_le_bytes();
    if magic != MAGIC && magic != MAGIC_OF_VERSION_1 {
        let (doubt, from) = match magic {
            // The header never reached the disk.
            [0, 0, 0, 0, 0, 0, 0, 0] => (Doubt::HostCrashed, host_start),
            [name @ .., _] if MAGIC.starts_with(&name) => (Doubt::UnknownVersion, now.mono),
            _ => (Doubt::Damaged, now.mono),
        };
        header.unsure_until = from.plus_ms(WAIT_MS_MAX);
        return Contents { header, leases: Vec::new(), doubt: Some(doubt) };
    }
    let header_cells = if magic == MAGIC { HEADER_CELLS } else { 1 };
    let (leases, is_intact) = read_entries(bytes.get(header_cells * CELL_BYTES..).unwrap_or_default(), now);
    let (doubt, unsure_until) = if written_in != boot {
        (Some(Doubt::HostCrashed), host_start.plus_ms(longest_ms))
    } else if !is_intact || ((bytes.len() / CELL_BYTES) as u64) < cells.max(1) {
        (Some(Doubt::Damaged), now.mono.plus_ms(longest_ms).max(host_start.plus_ms(unsure_until_ms)))
    } else {
        (None, host_start.plus_ms(unsure_until_ms))
    };
    header.longest_ms = longest_ms;
    // After a crash of the host it is outdated, so a replica could pass for complete although it lacks leases.
    header.unsaved = read_unsaved(bytes).filter(|_| magic == MAGIC && written_in == boot);
    header.unsure_until = unsure_until.min(now.mono.plus_ms(WAIT_MS_MAX));
    Contents { header, leases, doubt }
}

/// The live leases, and whether every entry made sense.
fn read_entries(mut rest: &[u8], now: Now) -> (Vec<(LockId<'_>, Memo)>, bool) {
    let (mut leases, mut is_intact) = (Vec::new(), true);
    while rest.len() >= CELL_BYTES {
        let [.., lengths, ends] = words::<NAME_WORD>(rest);
        let name_bytes = (lengths >> LENGTH_BITS) as usize;
        let sized = rest.split_at_checked(cells_for(name_bytes) * CELL_BYTES);
        let Some((entry, next)) = sized.filter(|_| name_bytes <= NAME_BYTES_MAX) else {
            is_intact = false;
            rest = rest.split_at(CELL_BYTES).1;
            continue;
        };
        if ends > now.wall.micros() {
            let lease = read_entry(entry, now);
            is_intact &= lease.is_some();
            leases.extend(lease);
        }
        rest = next;
    }
    (leases, is_intact)
}

fn read_entry(entry: &[u8], now: Now) -> Option<(LockId<'_>, Memo)> {
    let [_, owner, token, db_and_mode, lengths, ends] = words(entry);
    let status = status_of(db_and_mode as u32);
    if matches!(status, Status::Held(Mode::Limit(n)) if n > limits::HOLDERS_MAX) {
        return None;
    }
    let length_ms = Some(lengths % FINISHED_BIT).filter(|ms| (1..=limits::TTL_MS_MAX).contains(ms))?;
    let lease = Lease { ends: now.lease_end(Wall::from_micros(ends), length_ms), length_ms };
    let memo = Memo::stored(OwnerId(owner), Token::new(token)?.get(), lease, status);
    Some((lock_of(entry)?, Memo { is_finished: lengths & FINISHED_BIT != 0, ..memo }))
}

/// The lock that an entry names. `None` if the entry is damaged.
pub(super) fn lock_of(entry: &[u8]) -> Option<LockId<'_>> {
    let [hash, _, _, db_and_mode, lengths] = words(entry);
    let (db, name_bytes) = ((db_and_mode >> 32) as u32, (lengths >> LENGTH_BITS) as usize);
    match LockId::new(db, entry.get(NAME_WORD * 8..)?.get(..name_bytes)?) {
        named if named.hash == hash => Some(named),
        _ => (name_bytes == 0).then_some(LockId { hash, db, name: None }),
    }
}

/// The first words of `bytes`, with zeros for those that are missing.
fn words<const N: usize>(bytes: &[u8]) -> [u64; N] {
    core::array::from_fn(|at| bytes.as_chunks().0.get(at).copied().map_or(0, u64::from_le_bytes))
}
