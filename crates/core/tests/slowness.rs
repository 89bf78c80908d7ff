//! When a server reports its own stalls. `replicas` has the tests for slow replicas.

use lockfence_core::clock::Instant;
use lockfence_core::slowness::Stalls;

/// The number of stalls, and whether the server is slow, after cron runs that are this far apart.
fn after(period_ms: u64, gaps_ms: &[u64]) -> (u64, bool) {
    let (mut stalls, mut now) = (Stalls::default(), Instant::default().plus_ms(20_000));
    stalls.tick(period_ms, now);
    for gap_ms in gaps_ms {
        now = now.plus_ms(*gap_ms);
        stalls.tick(period_ms, now);
    }
    (stalls.total(), stalls.streak().is_slow(now))
}

#[test]
fn a_stall_is_measured_from_when_the_cron_was_due() {
    assert_eq!(after(100, &[1099, 1100]), (1, false));
    assert_eq!(after(1000, &[1500; 60]), (0, false));
}

#[test]
fn a_server_is_slow_only_after_several_stalls_over_some_time() {
    assert_eq!(after(100, &[1500; 10]), (10, false));
    assert_eq!(after(100, &[1500; 11]), (11, true));
    assert_eq!(after(100, &[60_000; 3]), (3, false));
    assert_eq!(after(100, &[60_000; 4]), (4, true));
}

#[test]
fn a_server_that_has_recovered_starts_afresh() {
    let (slow, quiet) = ([1500; 20].as_slice(), [100; 300].as_slice());
    assert_eq!(after(100, &[slow, &quiet[1..]].concat()), (20, true));
    assert_eq!(after(100, &[slow, quiet].concat()), (20, false));
    assert_eq!(after(100, &[slow, quiet, &[1500; 4]].concat()), (24, false));
}
