//! Any bytes as the changes of `LF.LOG`, applied to a lock as a replica does.
#![no_main]

use lockfence_core::codec::{Change, read_changes};
use lockfence_core::lock::Lock;
use lockfence_fuzz::{NOW, assert_survives_a_restart};

libfuzzer_sys::fuzz_target!(|bytes: &[u8]| {
    let mut lock = Lock::default();
    for change in read_changes(bytes, NOW).unwrap_or_default() {
        match change {
            Change::Lock(event) => {
                let before = lock.counter();
                lock.apply(&event);
                assert!(lock.counter() >= before);
            }
            Change::Snapshot(snapshot) => lock.replace(snapshot),
            _ => {}
        }
    }
    // A lock that has issued no token is never stored.
    if lock.counter() > 0 {
        assert_survives_a_restart(&lock);
    }
});
