//! Writes the lease file: finds room for each entry, and stores its words in an order that a crash may interrupt anywhere.

use alloc::vec::Vec;

use super::format::{CELL_BYTES, CELLS_PER_ENTRY_MAX, END_WORD, Header, LockId, NAME_WORD, WAIT_MS_MAX};
use super::memo::Memo;
use crate::clock::Now;

const WORDS_PER_CELL: usize = CELL_BYTES / 8;
const CELLS_PER_GROWTH: usize = 1024;
const CELLS_MAX: usize = 1 << 24;

/// A file of 64-bit words. What is stored survives the process at once, but may reach the disk much later.
pub trait Storage {
    /// Appends zeros. The first call, and the first after [`Storage::remove`], begin a new file. `false` if it failed.
    fn grow(&mut self, bytes: usize) -> bool;
    /// Stores the words in order, beginning at the word `at`.
    fn store(&mut self, at: usize, words: impl IntoIterator<Item = u64>);
    /// Deletes the file.
    fn remove(&mut self);
}

/// An entry's first cell and its size, in four bytes because each held lock has one. A place never changes its size.
#[derive(Clone, Copy, Debug)]
pub(super) struct Place(u32);

impl Place {
    const fn new(first: usize, cells: usize) -> Self {
        Self((first * CELLS_PER_ENTRY_MAX + cells - 1) as u32)
    }

    const fn word(self) -> usize {
        self.0 as usize / CELLS_PER_ENTRY_MAX * WORDS_PER_CELL
    }

    /// Its size in cells, minus one.
    const fn class(self) -> usize {
        self.0 as usize % CELLS_PER_ENTRY_MAX
    }
}

#[derive(Debug, Default)]
pub(super) struct Table<S> {
    pub(super) storage: S,
    pub(super) header: Header,
    /// No entry has used the cells from here on.
    unused: usize,
    /// Places that can be used again, by class.
    free: [Vec<Place>; CELLS_PER_ENTRY_MAX],
}

impl<S: Storage> Table<S> {
    pub(super) fn new(storage: S, header: Header) -> Self {
        Self { storage, header, unused: 0, free: Default::default() }
    }

    pub(super) const fn exists(&self) -> bool {
        self.header.cells > 0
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
        self.storage.store(place.word() + END_WORD, [now.wall_of(memo.lease.ends).micros()]);
    }

    pub(super) fn erase(&mut self, place: Place) {
        self.storage.store(place.word() + END_WORD, [0]);
        if let Some(free) = self.free.get_mut(place.class()) {
            free.push(place);
        }
    }

    pub(super) fn store_header(&mut self) {
        if self.exists() {
            self.storage.store(0, self.header.words());
        }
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
        if self.unused + cells > self.header.cells && !self.grow() {
            return None;
        }
        let place = Place::new(self.unused, cells);
        self.unused += cells;
        Some(place)
    }

    /// Creates the file, or makes it longer.
    #[cold]
    pub(super) fn grow(&mut self) -> bool {
        if self.header.cells >= CELLS_MAX || !self.storage.grow(CELLS_PER_GROWTH * CELL_BYTES) {
            return false;
        }
        self.header.cells += CELLS_PER_GROWTH;
        self.unused = self.unused.max(1);
        self.store_header();
        true
    }
}
