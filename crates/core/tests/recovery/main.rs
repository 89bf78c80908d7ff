//! Recovery from crashes and evictions: the lease file's format and life cycle, and a simulation of one server.
#![allow(clippy::unwrap_used, clippy::panic, clippy::indexing_slicing, reason = "tests")]

mod format;
mod life_cycle;
mod simulation;

use lockfence_core::event::{Event, Lease};
use lockfence_core::ids::Mode;
use lockfence_core::lock::{Holder, Lock};
use lockfence_core::owner::OwnerName;
use lockfence_core::recovery::Storage;

use crate::format::NOW;

/// A reader whose lease begins at [`NOW`].
fn holder(owner: &str, token: u64, length_ms: u64) -> Holder<'_> {
    let lease = Lease { ends: NOW.mono.plus_ms(length_ms), length_ms };
    Holder { owner: OwnerName::new(owner.as_bytes()), token, mode: Mode::Shared, since: NOW.mono, lease }
}

fn held_by(holders: &[Holder<'_>]) -> Lock {
    let mut lock = Lock::default();
    for &Holder { owner, token, mode, since, lease } in holders {
        lock.apply(&Event::Granted { owner, token, mode, at: since, lease });
    }
    lock
}

/// A file in memory.
#[derive(Debug, Default)]
struct Memory {
    words: Vec<u64>,
    /// The process dies after storing this many more words.
    stores_left: Option<u64>,
    /// Whether the disk has no room for a longer or a new file.
    is_full: bool,
}

impl Memory {
    fn bytes(&self) -> Vec<u8> {
        self.words.iter().map(|word| word.to_le_bytes()).collect::<Vec<_>>().into_flattened()
    }
}

impl Storage for Memory {
    fn replace(&mut self, words: &[u64]) -> bool {
        // A process that has died changes nothing more.
        !self.is_full && self.stores_left != Some(0) && self.words.replace(words)
    }

    fn grow(&mut self, bytes: usize) -> bool {
        !self.is_full && self.words.grow(bytes)
    }

    fn load(&self, at: usize) -> u64 {
        self.words[at]
    }

    fn store(&mut self, at: usize, words: impl IntoIterator<Item = u64>) {
        for (index, word) in words.into_iter().enumerate() {
            if self.stores_left == Some(0) {
                return;
            }
            self.stores_left = self.stores_left.map(|left| left - 1);
            self.words[at + index] = word;
        }
    }

    fn remove(&mut self) {
        self.words.clear();
    }
}
