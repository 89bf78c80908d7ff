//! Remembers names that a full table has dropped. In a flood of names, a lock could otherwise never stay until its second event.

use alloc::vec::Vec;

use crate::ids::NameHash;

const SLOTS: usize = 1 << 14;

/// Each slot has a part of a hash. A later name can overwrite it.
#[derive(Debug, Default)]
pub(super) struct Dropped(Vec<u32>);

impl Dropped {
    pub(super) fn insert(&mut self, hash: NameHash) {
        self.0.resize(SLOTS, 0);
        if let Some(slot) = self.0.get_mut(slot_of(hash)) {
            *slot = mark_of(hash);
        }
    }

    pub(super) fn contains(&self, hash: NameHash) -> bool {
        self.0.get(slot_of(hash)) == Some(&mark_of(hash))
    }
}

const fn slot_of(hash: NameHash) -> usize {
    hash.0 as usize % SLOTS
}

const fn mark_of(hash: NameHash) -> u32 {
    (hash.0 / SLOTS as u64) as u32
}
