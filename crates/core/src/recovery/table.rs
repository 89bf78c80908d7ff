//! Writes the lease file: finds room for each entry, and stores its words in an order that a crash may interrupt anywhere.

use alloc::boxed::Box;
use alloc::vec;
use alloc::vec::Vec;
use core::num::NonZeroU32;

use super::format::{
    self, CELL_BYTES, CELLS_PER_ENTRY_MAX, END_WORD, HEADER_CELLS, Header, LockId, NAME_WORD, UNSAVED_WORD,
    WAIT_MS_MAX,
};
use super::memo::Memo;
use super::storage::Storage;
use crate::clock::Now;

const WORDS_PER_CELL: usize = CELL_BYTES / 8;
const CELLS_PER_GROWTH: usize = 1024;
const CELLS_MAX: usize = 1 << 24;
/// A file of up to 1 MiB is not worth shrinking.
const SMALL_CELLS: usize = 1 << 14;

/// An entry's first cell and its size, in four bytes because each held lock has one. A place never changes its size.
#[derive(Clone, Copy, Debug)]
pub(super) struct Place(NonZeroU32);

impl Place {
    fn new(first: usize, cells: usize) -> Option<Self> {
        NonZeroU32::new((first * CELLS_PER_ENTRY_MAX + cells - 1) as u32).map(Self)
    }

    const fn word(self) -> usize {
        self.0.get() as usize / CELLS_PER_ENTRY_MAX * WORDS_PER_CELL
    }

    /// Its size in cells, minus one.
    const fn class(self) -> usize {
        self.0.get() as usize % CELLS_PER_ENTRY_MAX
    }
}

#[derive(Debug, Default)]
pub(super) struct Table<S> {
    pub(super) storage: S,
    pub(super) header: Header,
    /// Whether the file has a change that the wait after a power cut would not make up for.
    pub(super) needs_sync: bool,
    /// Whether the file could not be created or made longer. Only [`Table::grow`] tries again.
    pub(super) has_failed: bool,
    /// No entry has used the cells from here on.
    unused: usize,
    /// Places that can be used again, by class.
    free: [Vec<Place>; CELLS_PER_ENTRY_MAX],
}

/// The contents of a new file.
pub(super) type Draft = Table<Vec<u64>>;

impl<S: Storage> Table<S> {
    /// A table that has no file yet.
    pub(super) fn new(storage: S, header: Header) -> Self {
        let header = Header { cells: 0, ..header };
        Self { storage, header, needs_sync: false, has_failed: false, unused: 0, free: Default::default() }
    }

    pub(super) const fn exists(&self) -> bool {
        self.header.cells > 0
    }

    /// Whether the file is large, and entries use at most a quarter of it.
    pub(super) fn is_mostly_free(&self) -> bool {
        let freed: usize = (1..).zip(&self.free).map(|(cells, places)| cells * places.len()).sum();
        self.header.cells > SMALL_CELLS && self.unused - freed <= self.header.cells / 4
    }

    /// `None` if the file has no room.
    pub(super) fn insert(&mut self, lock: LockId<'_>, memo: &Memo, now: Now) -> Option<Place> {
        let place = self.allocate(lock.cells())?;
        // The fields give the entry its size, so they precede the name. Only the end makes it live.
        self.storage.store(place.word(), lock.fields(memo));
        self.storage.store(place.word() + NAME_WORD, lock.name_words());
        self.store_end(place, memo, now);
        Some(place)
    }

    pub(super) fn update(&mut self, place: Place, lock: LockId<'_>, memo: &Memo, now: Now) {
        self.storage.store(place.word(), lock.fields(memo));
        self.store_end(place, memo, now);
    }

    fn store_end(&mut self, place: Place, memo: &Memo, now: Now) {
        let length_ms = memo.lease.length_ms.min(WAIT_MS_MAX);
        if length_ms > self.header.longest_ms {
            self.header.longest_ms = length_ms;
            self.store_header();
        }
        self.needs_sync |= memo.lease.length_ms > WAIT_MS_MAX;
        self.storage.store(place.word() + END_WORD, [now.wall_of(memo.lease.ends).micros()]);
    }

    pub(super) fn erase(&mut self, place: Place) {
        self.storage.store(place.word() + END_WORD, [0]);
        if let Some(free) = self.free.get_mut(place.class()) {
            free.push(place);
        }
    }

    fn words_at(&self, place: Place) -> impl Iterator<Item = u64> {
        (place.word()..).take((place.class() + 1) * WORDS_PER_CELL).map(|at| self.storage.load(at))
    }

    /// The name of an entry's lock, unless it was too long.
    pub(super) fn name_at(&self, place: Place) -> Option<Box<[u8]>> {
        let entry: Vec<[u8; 8]> = self.words_at(place).map(u64::to_le_bytes).collect();
        format::lock_of(entry.as_flattened())?.name.map(Box::from)
    }

    pub(super) fn store_header(&mut self) {
        if self.exists() {
            self.storage.store(0, self.header.fields());
            self.store_unsaved();
            self.needs_sync = true;
        }
    }

    pub(super) fn store_unsaved(&mut self) {
        self.storage.store(UNSAVED_WORD, self.header.unsaved_words());
    }

    /// Begins a new file with this header and no entries.
    pub(super) fn draft(&self) -> Draft {
        let mut draft = Table::new(vec![0; CELLS_PER_GROWTH * WORDS_PER_CELL], self.header);
        (draft.header.cells, draft.unused) = (CELLS_PER_GROWTH, HEADER_CELLS);
        draft.store_header();
        draft
    }

    /// Copies an entry to a draft, and returns its place there.
    pub(super) fn copy(&self, place: Place, draft: &mut Draft) -> Option<Place> {
        let copy = draft.allocate(place.class() + 1)?;
        draft.storage.store(copy.word(), self.words_at(place));
        Some(copy)
    }

    /// Makes the draft the file. If that succeeds, only the draft's places are valid.
    pub(super) fn replace(&mut self, draft: Draft) -> bool {
        let is_replaced = self.storage.replace(&draft.storage);
        if is_replaced {
            (self.header, self.unused, self.free) = (draft.header, draft.unused, draft.free);
            self.needs_sync = true;
        }
        is_replaced
    }

    /// Deletes the file. All places become invalid.
    pub(super) fn remove(&mut self) {
        self.storage.remove();
        (self.header.cells, self.unused, self.free) = (0, 0, Default::default());
    }

    fn allocate(&mut self, cells: usize) -> Option<Place> {
        if let Some(place) = self.free.get_mut(cells - 1)?.pop() {
            return Some(place);
        }
        if self.unused + cells > self.header.cells && (self.has_failed || !self.grow()) {
            return None;
        }
        self.unused += cells;
        Place::new(self.unused - cells, cells)
    }

    /// Creates the file, or makes it longer.
    #[cold]
    pub(super) fn grow(&mut self) -> bool {
        self.has_failed = !if self.exists() { self.append() } else { self.replace(self.draft()) };
        !self.has_failed
    }

    fn append(&mut self) -> bool {
        if self.header.cells >= CELLS_MAX || !self.storage.grow(CELLS_PER_GROWTH * CELL_BYTES) {
            return false;
        }
        self.header.cells += CELLS_PER_GROWTH;
        // The size needs no sync, because it is not checked after a power cut.
        self.storage.store(0, self.header.fields());
        true
    }
}
