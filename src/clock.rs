//! The clocks of the process. No other file reads one.

use std::mem::MaybeUninit;

use lockfence_core::clock::{Instant, Now, Wall};

/// Reads both clocks. Leases use `CLOCK_BOOTTIME`, which includes suspended time and ignores wall-clock adjustments.
/// The server's monotonic clock is no substitute: on Valkey 9, it reads the CPU's counter.
pub(crate) fn now() -> Now {
    Now {
        mono: Instant::from_micros(micros(libc::CLOCK_BOOTTIME)),
        wall: Wall::from_micros(micros(libc::CLOCK_REALTIME).cast_unsigned()),
    }
}

#[allow(unsafe_code, reason = "clock_gettime is a C function")]
fn micros(clock: libc::clockid_t) -> i64 {
    let mut time = MaybeUninit::<libc::timespec>::zeroed();
    // SAFETY: the kernel fills the structure, or leaves the zeros; both are valid.
    let time = unsafe {
        libc::clock_gettime(clock, time.as_mut_ptr());
        time.assume_init()
    };
    time.tv_sec * 1_000_000 + time.tv_nsec / 1000
}
