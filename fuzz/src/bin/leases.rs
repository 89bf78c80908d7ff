//! Any bytes as the lease file that a server finds at its start.
#![no_main]

use lockfence_core::lock::Lock;
use lockfence_core::recovery::{Ledger, Storage};
use lockfence_core::token::Issuer;
use lockfence_core::transaction::recovered;
use lockfence_fuzz::{NOW, assert_survives_a_restart};

#[derive(Default)]
struct Words(Vec<u64>);

impl Storage for Words {
    fn grow(&mut self, bytes: usize) -> bool {
        self.0.resize(self.0.len() + bytes / 8, 0);
        true
    }

    fn store(&mut self, at: usize, words: impl IntoIterator<Item = u64>) {
        words.into_iter().enumerate().for_each(|(index, word)| self.0[at + index] = word);
    }

    fn remove(&mut self) {
        self.0.clear();
    }
}

libfuzzer_sys::fuzz_target!(|bytes: &[u8]| {
    let (mut ledger, _) = Ledger::open(Words::default(), Some(bytes), 0, NOW);
    assert!(ledger.unsure_until() <= NOW.mono.plus_ms(90_000));
    let mut issuer = Issuer::default();
    issuer.start(NOW);
    for (db, name) in ledger.sweep(NOW.mono) {
        let lock = recovered(&Lock::default(), ledger.missing(db, &name).unwrap(), &issuer, NOW);
        if lock.counter() > 0 {
            assert_survives_a_restart(&lock);
        }
    }
    // The file that the server has written anew is intact, and says the same.
    let written: Vec<u8> = ledger.storage().0.iter().flat_map(|word| word.to_le_bytes()).collect();
    let (again, doubt) = Ledger::open(Words::default(), Some(&written), 0, NOW);
    assert_eq!(doubt, None);
    assert_eq!(
        (again.missing_count(), again.unsure_until()),
        (ledger.missing_count(), ledger.unsure_until())
    );
});
