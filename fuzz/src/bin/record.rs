//! Any bytes as a record of an RDB file or a DUMP payload.
#![no_main]

use lockfence_core::codec::{read_fence, read_highest, read_lock};
use lockfence_core::limits::TOKEN_MAX;
use lockfence_fuzz::{NOW, assert_survives_a_restart};

libfuzzer_sys::fuzz_target!(|bytes: &[u8]| {
    if let Ok(lock) = read_lock(bytes, NOW) {
        assert_survives_a_restart(&lock);
    }
    if let Ok(fence) = read_fence(bytes) {
        assert!((1..=TOKEN_MAX).contains(&fence.counter()));
    }
    if let Ok(highest) = read_highest(bytes) {
        assert!(highest <= TOKEN_MAX);
    }
});
