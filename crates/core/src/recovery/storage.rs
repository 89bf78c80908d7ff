//! What the ledger needs from a file.

use alloc::vec::Vec;

/// A file of 64-bit words. What is stored survives the process at once, but may reach the disk much later.
pub trait Storage {
    /// Puts a new file with these words in place, in one step. `false` if it failed, which leaves the old file in use.
    fn replace(&mut self, words: &[u64]) -> bool;
    /// Appends zeros. `false` if it failed.
    fn grow(&mut self, bytes: usize) -> bool;
    /// Stores the words in order, beginning at the word `at`.
    fn store(&mut self, at: usize, words: impl IntoIterator<Item = u64>);
    /// Reads a word.
    fn load(&self, at: usize) -> u64;
    /// Deletes the file.
    fn remove(&mut self);
}

/// A file in memory, such as the draft of a new one.
impl Storage for Vec<u64> {
    fn replace(&mut self, words: &[u64]) -> bool {
        *self = words.to_vec();
        true
    }

    fn grow(&mut self, bytes: usize) -> bool {
        self.resize(self.len() + bytes / 8, 0);
        true
    }

    fn store(&mut self, at: usize, words: impl IntoIterator<Item = u64>) {
        self.iter_mut().skip(at).zip(words).for_each(|(to, word)| *to = word);
    }

    fn load(&self, at: usize) -> u64 {
        self.get(at).copied().unwrap_or(0)
    }

    fn remove(&mut self) {
        self.clear();
    }
}
