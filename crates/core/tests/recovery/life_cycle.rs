//! When the lease file shrinks, is synced, and is repaired.

use lockfence_core::clock::{Now, Ttl};
use lockfence_core::event::Lease;
use lockfence_core::ids::Mode;
use lockfence_core::recovery::{Ledger, Memo, OwnerId, Status};
use lockfence_core::step_aside::{Position, Unsaved};

use crate::Memory;
use crate::format::NOW;

const DAY_MS: u64 = 86_400_000;

fn after(ms: u64) -> Now {
    let mono = NOW.mono.plus_ms(ms);
    Now { mono, wall: NOW.wall_of(mono) }
}

fn ledger() -> Ledger<Memory> {
    let (mut ledger, _) = Ledger::open(Memory::default(), None, 0, NOW);
    ledger.needs_file = true;
    ledger
}

/// A TTL of 0 releases the lock.
fn record(ledger: &mut Ledger<Memory>, lock: u32, ttl_ms: u64) {
    let ended = Lease { ends: NOW.mono, length_ms: 0 };
    let lease = Ttl::from_ms(ttl_ms).map_or(ended, |ttl| Lease::new(ttl, NOW.mono));
    let memo = Memo {
        owner: OwnerId::default(),
        is_finished: false,
        token: 1,
        since: NOW.mono,
        lease,
        status: Status::Held(Mode::Exclusive),
    };
    ledger.record(0, &lock.to_le_bytes(), &[memo], NOW);
}

fn restarted(ledger: &mut Ledger<Memory>) -> Ledger<Memory> {
    Ledger::open(Memory::default(), Some(&ledger.storage().bytes()), 0, NOW).0
}

#[test]
fn a_file_shrinks_once_it_has_been_mostly_free_for_five_seconds() {
    let mut ledger = ledger();
    let size_after = |ledger: &mut Ledger<Memory>, ms| {
        ledger.shrink(after(ms));
        ledger.storage().words.len() * 8
    };
    (0..20_000).for_each(|lock| record(&mut ledger, lock, DAY_MS));
    let full = size_after(&mut ledger, 0);
    (0..20_000).filter(|lock| lock % 2 > 0).for_each(|lock| record(&mut ledger, lock, 0));
    assert_eq!([0, 9000].map(|ms| size_after(&mut ledger, ms)), [full; 2], "half is in use");
    (0..20_000).filter(|lock| lock % 100 > 0).for_each(|lock| record(&mut ledger, lock, 0));
    assert_eq!([10_000, 14_999, 15_000].map(|ms| size_after(&mut ledger, ms)), [full, full, 1 << 16]);
    record(&mut ledger, 19_900, 0);
    let ledger = restarted(&mut ledger);
    let kept = (0..20_000_u32).filter(|lock| ledger.missing(0, &lock.to_le_bytes()).is_some());
    assert!(kept.eq((0..19_900).step_by(100)));
}

#[test]
fn only_what_the_wait_after_a_power_cut_cannot_cover_is_synced() {
    let mut ledger = ledger();
    let mut is_synced = |lock, ttl_ms| {
        record(&mut ledger, lock, ttl_ms);
        ledger.take_sync_request()
    };
    assert!(is_synced(0, 30_000), "a new file");
    assert!(!is_synced(1, 30_000) && !is_synced(1, 0));
    assert!(is_synced(2, 90_000), "a new longest lease");
    assert!(!is_synced(3, 90_000) && !is_synced(3, 0));
    assert!(is_synced(4, 90_001) && is_synced(4, 0), "a longer lease, and its end");
}

#[test]
fn a_file_that_could_not_grow_is_repaired_once_it_can() {
    let mut ledger = ledger();
    record(&mut ledger, 0, DAY_MS);
    ledger.storage().is_full = true;
    (0..2000).for_each(|lock| record(&mut ledger, lock, DAY_MS));
    assert!(!ledger.repair() && !ledger.rewrite(NOW) && ledger.is_incomplete());
    assert_eq!((restarted(&mut ledger).missing_count(), ledger.unrecorded), (1022, 978));
    ledger.storage().is_full = false;
    assert!(ledger.repair() && !ledger.repair() && !ledger.is_incomplete());
    (0..2000).for_each(|lock| record(&mut ledger, lock, DAY_MS));
    assert_eq!(restarted(&mut ledger).missing_count(), 2000);
}

#[test]
fn leases_that_a_start_could_not_store_keep_their_names_until_it_can() {
    let mut old = ledger();
    record(&mut old, 7, DAY_MS);
    let full = Memory { is_full: true, ..Memory::default() };
    let (mut ledger, _) = Ledger::open(full, Some(&old.storage().bytes()), 0, NOW);
    let named = [(0, Box::from(7_u32.to_le_bytes()))];
    assert_eq!(ledger.sweep(NOW.mono), named);
    (ledger.needs_file, ledger.storage().is_full) = (true, false);
    assert!(ledger.repair());
    ledger.store_missing(NOW);
    assert_eq!([ledger.sweep(NOW.mono), restarted(&mut ledger).sweep(NOW.mono)], [named.clone(), named]);
}

#[test]
fn unsaved_writes_keep_the_file_through_a_flush_and_a_shutdown() {
    let unsaved = Some(Unsaved { confirmed: Position::new(b"id", 9), written: 9, waiting_since: None });
    let mut ledger = ledger();
    ledger.store_unsaved(unsaved);
    ledger.flush(Some(5));
    ledger.close(true, NOW.mono);
    assert_eq!(restarted(&mut ledger).unsaved(), unsaved);
    ledger.store_unsaved(None);
    ledger.close(true, NOW.mono);
    assert_eq!(ledger.storage().words, []);
}
