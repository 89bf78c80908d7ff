//! Any bytes as the lease file that a server finds at its start.
#![no_main]

use lockfence_core::lock::Lock;
use lockfence_core::recovery::Ledger;
use lockfence_core::token::Issuer;
use lockfence_core::transaction::recovered;
use lockfence_fuzz::{NOW, assert_survives_a_restart};

libfuzzer_sys::fuzz_target!(|bytes: &[u8]| {
    let (mut ledger, _) = Ledger::open(Vec::new(), Some(bytes), 0, NOW);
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
    let written: Vec<u8> = ledger.storage().iter().flat_map(|word| word.to_le_bytes()).collect();
    let (again, doubt) = Ledger::open(Vec::new(), Some(&written), 0, NOW);
    assert_eq!(doubt, None);
    assert_eq!(
        (again.missing_count(), again.unsure_until()),
        (ledger.missing_count(), ledger.unsure_until())
    );
});
