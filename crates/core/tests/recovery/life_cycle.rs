//! What the ledger keeps, and when its file is created, synced, shrunk, repaired and removed.

use lockfence_core::clock::{Instant, Now, Ttl};
use lockfence_core::event::Lease;
use lockfence_core::ids::Mode;
use lockfence_core::lock::Holder;
use lockfence_core::recovery::{Ledger, Memo, OwnerId, Status, Storage};
use lockfence_core::step_aside::{Position, Unsaved};

use crate::format::NOW;
use crate::{Memory, held_by, holder};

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

fn evict(ledger: &mut Ledger<Memory>, holders: &[Holder<'_>]) -> bool {
    ledger.unlinked(0, b"lock", &held_by(holders), NOW);
    ledger.evicted(0, b"lock", NOW)
}

fn has_file(ledger: &mut Ledger<Memory>) -> bool {
    !ledger.storage().words.is_empty()
}

fn unsaved() -> Unsaved {
    Unsaved { confirmed: Position::new(b"id", 9), written: 9, waiting_since: None }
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
    let unsaved = Some(unsaved());
    let mut ledger = ledger();
    ledger.store_unsaved(unsaved);
    ledger.flush(Some(5));
    ledger.close(true, NOW.mono);
    assert_eq!(restarted(&mut ledger).unsaved(), unsaved);
    ledger.store_unsaved(None);
    ledger.close(true, NOW.mono);
    assert_eq!(ledger.storage().words, []);
}

#[test]
fn only_a_file_above_a_mebibyte_shrinks_and_only_if_a_quarter_suffices() {
    for (locks, kept, kibibytes) in [(1023, 0, 1024), (1024, 272, 1088), (1024, 271, 320)] {
        let mut ledger = ledger();
        for (locks, ttl_ms) in [(0..locks, DAY_MS), (kept..locks, 0)] {
            // Each entry takes a kibibyte.
            for name in locks.map(|lock| format!("{lock:976}")) {
                ledger.record(0, name.as_bytes(), &[Memo::of(&holder("a", 1, ttl_ms))], NOW);
            }
        }
        ledger.shrink(NOW);
        ledger.shrink(after(5000));
        assert_eq!(ledger.storage().words.len() * 8, kibibytes << 10, "{kept} of {locks}");
    }
}

#[test]
fn no_file_is_created_unless_one_is_needed() {
    let mut ledger = Ledger::<Memory>::default();
    record(&mut ledger, 0, DAY_MS);
    ledger.store_unsaved(Some(unsaved()));
    assert!(evict(&mut ledger, &[holder("a", 1, 100)]));
    assert_eq!((has_file(&mut ledger), ledger.unrecorded, ledger.missing_leases()), (false, 0, 1));
}

#[test]
fn each_live_lease_has_an_entry_whatever_its_owner() {
    let mut ledger = ledger();
    for (name, ttl_ms) in [(b"x", 100), (b"y", 100), (b"z", 0)] {
        ledger.record(0, name, &[Memo::of(&holder("stand-in/ffffffffffffffff", 1, ttl_ms))], NOW);
    }
    assert_eq!((ledger.recorded_leases(), restarted(&mut ledger).missing_leases()), (2, 2));
}

#[test]
fn an_abandoned_file_counts_its_leases_as_unrecorded_and_stays_away() {
    let mut ledger = ledger();
    (0..3).for_each(|lock| record(&mut ledger, lock, DAY_MS));
    ledger.abandon_file();
    ledger.store_unsaved(Some(unsaved()));
    evict(&mut ledger, &[holder("a", 1, 100)]);
    assert_eq!((has_file(&mut ledger), ledger.unrecorded, ledger.is_incomplete()), (false, 4, true));
    ledger.needs_file = false;
    assert!(!ledger.is_incomplete());
}

#[test]
fn only_the_eviction_of_a_held_lock_leaves_leases_to_recover() {
    let mut ledger = ledger();
    assert!(!evict(&mut ledger, &[holder("a", 1, 0)]));
    ledger.unlinked(0, b"lock", &held_by(&[holder("a", 1, 100)]), NOW);
    assert!(!ledger.evicted(0, b"another key", NOW));
    assert_eq!(ledger.missing_leases(), 0);
}

#[test]
fn a_lease_that_is_evicted_again_keeps_its_owner_and_its_later_end() {
    for (owner, ttl_ms, kept_ms) in [("a", 100, 200), ("a", 300, 300), ("former owner", 100, 200)] {
        let mut ledger = ledger();
        evict(&mut ledger, &[holder("a", 1, 200)]);
        evict(&mut ledger, &[holder(owner, 1, ttl_ms)]);
        let (kept, missing) = (Memo::of(&holder("a", 1, kept_ms)), ledger.missing(0, b"lock").unwrap());
        assert!(
            missing.iter().map(|memo| (memo.owner, memo.lease)).eq([(kept.owner, kept.lease)]),
            "{missing:?}"
        );
    }
}

#[test]
fn a_recovered_lease_leaves_the_file() {
    let mut old = ledger();
    record(&mut old, 7, DAY_MS);
    let mut ledger = restarted(&mut old);
    ledger.forget_missing(0, &7_u32.to_le_bytes());
    assert_eq!((ledger.missing_leases(), restarted(&mut ledger).missing_leases()), (0, 0));
}

#[test]
fn a_flush_keeps_the_leases_of_other_databases_and_the_last_one_removes_the_file() {
    for (flushed, other, is_restarted) in [(0, 1, false), (0, 1, true), (1, 0, true)] {
        let mut ledger = ledger();
        for (db, name) in [(flushed, b"x"), (other, b"x"), (other, b"y")] {
            ledger.record(db, name, &[Memo::of(&holder("a", 1, 100))], NOW);
        }
        if is_restarted {
            ledger = restarted(&mut ledger);
        }
        ledger.flush(Some(flushed));
        assert_eq!(ledger.recorded_leases() + ledger.missing_leases(), 2);
        assert!(restarted(&mut ledger).sweep(NOW.mono).iter().map(|(db, _)| *db).eq([other; 2]));
        ledger.flush(Some(other));
        assert!(!has_file(&mut ledger));
    }
}

#[test]
fn a_sweep_frees_a_lease_once_it_has_ended() {
    let mut ledger = ledger();
    record(&mut ledger, 0, 100);
    for (ms, leases) in [(99, 1), (100, 0)] {
        ledger.sweep(after(ms).mono);
        assert_eq!(ledger.recorded_leases(), leases);
    }
}

#[test]
fn a_sweep_continues_where_the_last_one_stopped() {
    let mut old = ledger();
    (0..1500).for_each(|lock| record(&mut old, lock, DAY_MS));
    let mut ledger = restarted(&mut old);
    assert_eq!([(); 3].map(|()| ledger.sweep(NOW.mono).len()), [1000, 500, 1000]);
}

#[test]
fn a_postponed_lock_is_recovered_only_at_its_first_use() {
    let mut ledger = ledger();
    evict(&mut ledger, &[holder("a", 1, 100)]);
    ledger.postpone(0, b"lock");
    assert!(ledger.sweep(NOW.mono).is_empty() && ledger.missing(0, b"lock").is_some());
}

#[test]
fn a_name_stays_in_memory_only_while_its_lock_has_a_lease_outside_the_file() {
    let mut ledger = Ledger::<Memory>::default();
    evict(&mut ledger, &[holder("a", 1, 100), holder("b", 2, 200)]);
    assert_eq!([100, 199, 200].map(|ms| ledger.sweep(after(ms).mono).len()), [1, 1, 0]);
    ledger.needs_file = true;
    evict(&mut ledger, &[holder("c", 3, 300)]);
    ledger.remove_file();
    assert!(ledger.sweep(after(200).mono).is_empty() && ledger.missing(0, b"lock").is_some());
}

#[test]
fn a_shutdown_keeps_the_file_only_for_live_leases_that_the_next_start_would_lack() {
    for (is_recovered, is_saved, ms, is_kept) in [
        (true, false, 99, true),
        (true, false, 100, false),
        (true, true, 99, false),
        (false, true, 99, true),
        (false, true, 100, false),
    ] {
        let mut ledger = ledger();
        record(&mut ledger, 0, 100);
        if !is_recovered {
            ledger = restarted(&mut ledger);
        }
        ledger.close(is_saved, after(ms).mono);
        assert_eq!(has_file(&mut ledger), is_kept, "{is_recovered} {is_saved} {ms}");
        if is_kept {
            let (rebooted, _) = Ledger::open(Memory::default(), Some(&ledger.storage().bytes()), 1, NOW);
            assert_eq!(rebooted.unsure_until(), Instant::default(), "an orderly reboot needs no wait");
        }
    }
}

#[test]
fn a_shutdown_keeps_the_file_until_the_wait_for_unknown_leases_has_ended() {
    let (mut ledger, _) = Ledger::open(Memory::default(), Some(b"not a lease file"), 0, NOW);
    for (ms, is_kept) in [(89_999, true), (90_000, false)] {
        ledger.close(true, after(ms).mono);
        assert_eq!(has_file(&mut ledger), is_kept);
    }
}

#[test]
fn a_file_in_memory_has_its_words_until_it_is_removed() {
    let mut file = vec![7_u64];
    assert_eq!(file.load(0), 7);
    Storage::remove(&mut file);
    assert_eq!(file, []);
}
