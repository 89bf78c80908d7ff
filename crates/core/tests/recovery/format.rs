//! Each version of the lease file, and files that are damaged or newer. Never change a fixture to make a test pass.

use lockfence_core::clock::{Instant, Now, Ttl, Wall};
use lockfence_core::event::Lease;
use lockfence_core::ids::Mode;
use lockfence_core::lock::{Holder, Lock};
use lockfence_core::owner::OwnerName;
use lockfence_core::recovery::{Doubt, Ledger, Memo, OwnerId, Status};
use lockfence_core::step_aside::{Position, Unsaved};
use lockfence_core::token::Issuer;
use lockfence_core::transaction::recovered;

use crate::Memory;

const FIXTURE: &[u8] = include_bytes!("version-1.leases");
const VERSION_2: &[u8] = include_bytes!("version-2.leases");
const BOOT: u64 = 7;
/// When the fixture was written: an hour after the host's boot.
pub(crate) const NOW: Now =
    Now { mono: Instant::from_micros(3_600_000_000), wall: Wall::from_micros(1_800_000_000_000_000) };

/// Database, lock, owner, mode (`None` if broken) and TTL.
type Entry = (u32, &'static [u8], &'static str, Status, u64);

/// The fixture's leases.
const LEASES: [Entry; 7] = [
    (
        0,
        b"lock:{report}",
        "web-17:4711/9f3c51d0a72b71e88c04d1f6a0b3c5e7",
        Status::Held(Mode::Exclusive),
        30_000,
    ),
    (9, b"a name that does not fit into one cell", "ann", Status::Held(Mode::Shared), 1000),
    (9, b"a name that does not fit into one cell", "bob", Status::Held(Mode::Shared), 2000),
    (0, b"slots", "ann", Status::Held(Mode::Limit(3)), 60_000),
    (0, b"broken", "ann", Status::Broken, 5000),
    (0, b"", "ann", Status::Held(Mode::Exclusive), 5000),
    (0, &[b'x'; 977], "ann", Status::Held(Mode::Exclusive), 5000),
];

fn memos() -> impl Iterator<Item = (u32, &'static [u8], Memo)> {
    (NOW.wall.micros()..).zip(LEASES).map(|(token, (db, lock, owner, status, ttl_ms))| {
        let (owner, lease) =
            (OwnerName::new(owner.as_bytes()), Lease::new(Ttl::from_ms(ttl_ms).unwrap(), NOW.mono));
        let holder = Holder { owner, token, mode: Mode::Exclusive, since: NOW.mono, lease };
        (db, lock, Memo { status, ..Memo::of(&holder) })
    })
}

fn open(bytes: &[u8], boot: u64, now: Now) -> (Ledger<Memory>, Option<Doubt>) {
    Ledger::open(Memory::default(), Some(bytes), boot, now)
}

/// How many locks are known, why others may be missing, and how long no lock is granted.
fn outcome(bytes: &[u8], boot: u64, now: Now) -> (usize, Option<Doubt>, u64) {
    let (ledger, doubt) = open(bytes, boot, now);
    (ledger.missing_count(), doubt, ledger.unsure_until().left_ms(now.mono))
}

fn changed(at: usize, byte: u8) -> Vec<u8> {
    let mut bytes = FIXTURE.to_vec();
    bytes[at] = byte;
    bytes
}

fn unsaved() -> Unsaved {
    let confirmed = Position::new(b"8f0c1e7a4b2d9c3e5f6a7b8c9d0e1f2a3b4c5d6e", 5000);
    Unsaved { confirmed, written: 4000, waiting_since: Some(Instant::from_micros(3_590_000_000)) }
}

#[test]
fn version_2_is_written() {
    let (mut ledger, _) = Ledger::open(Memory::default(), None, BOOT, NOW);
    ledger.needs_file = true;
    memos().for_each(|(db, lock, memo)| ledger.record(db, lock, &[memo], NOW));
    ledger.store_unsaved(Some(unsaved()));
    assert!(ledger.storage().bytes() == VERSION_2);
}

#[test]
fn version_1_is_read_and_becomes_version_2() {
    assert_has_the_leases(FIXTURE);
    let (mut ledger, _) = open(FIXTURE, BOOT, NOW);
    assert_eq!(ledger.unsaved(), None);
    assert!(ledger.storage().bytes().starts_with(b"LFLEASE2"));
    assert_has_the_leases(&ledger.storage().bytes());
}

#[test]
fn version_2_is_read_and_its_offsets_count_only_in_the_same_boot() {
    assert_has_the_leases(VERSION_2);
    let (mut ledger, _) = open(VERSION_2, BOOT, NOW);
    assert_eq!(open(&ledger.storage().bytes(), BOOT, NOW).0.unsaved(), Some(unsaved()));
    assert_eq!(open(VERSION_2, BOOT + 1, NOW).0.unsaved(), None);
}

#[test]
fn a_finished_job_has_a_marked_stand_in_after_each_crash() {
    let (mut ledger, _) = Ledger::open(Memory::default(), None, BOOT, NOW);
    ledger.needs_file = true;
    let lease = Lease::new(Ttl::from_ms(30_000).unwrap(), NOW.mono);
    let owner = OwnerName::new(b"finished:cron/1");
    let mut memo = Memo::of(&Holder { owner, token: 5, mode: Mode::Exclusive, since: NOW.mono, lease });
    let mut names = Vec::new();
    for _ in 0..2 {
        ledger.flush(None);
        ledger.record(0, b"job", &[memo], NOW);
        let (restarted, doubt) = open(&ledger.storage().bytes(), BOOT, NOW);
        let lock =
            recovered(&Lock::default(), restarted.missing(0, b"job").unwrap(), &Issuer::default(), NOW);
        let stand_in = lock.live(NOW.mono).next().unwrap();
        assert_eq!((doubt, stand_in.lease), (None, lease));
        names.push(stand_in.owner.bytes().to_vec());
        memo = Memo::of(&stand_in);
    }
    assert!(names[0].starts_with(b"finished:stand-in/") && names[0] == names[1], "{names:?}");
}

#[track_caller]
fn assert_has_the_leases(file: &[u8]) {
    assert_eq!(outcome(file, BOOT, NOW), (6, None, 0));
    let (mut ledger, _) = open(file, BOOT, NOW);
    for (db, lock, memo) in memos() {
        let found = ledger.missing(db, lock).unwrap();
        assert!(
            found.iter().any(|found| Memo { since: memo.since, ..*found } == memo),
            "{memo:?} in {found:?}"
        );
    }
    let names = ledger.sweep(NOW.mono);
    assert_eq!(names.len(), 5, "all but the longest name");
    assert!(names.iter().all(|(db, name)| ledger.missing(*db, name).is_some()));
}

#[test]
fn a_new_boot_waits_until_the_uptime_exceeds_the_longest_lease() {
    let booted = Now { mono: Instant::from_micros(10_000_000), ..NOW };
    assert_eq!(outcome(FIXTURE, BOOT + 1, booted), (6, Some(Doubt::HostCrashed), 50_000));
    assert_eq!(outcome(FIXTURE, BOOT + 1, NOW), (6, Some(Doubt::HostCrashed), 0));
    let rewritten = open(FIXTURE, BOOT + 1, booted).0.storage().bytes();
    assert_eq!(outcome(&rewritten, BOOT + 1, booted), (6, None, 50_000), "the wait survives a restart");
    for never_written in [&[][..], &[0; 4096]] {
        assert_eq!(outcome(never_written, BOOT, booted), (0, Some(Doubt::HostCrashed), 80_000));
        assert_eq!(outcome(never_written, BOOT, NOW).2, 0);
    }
}

#[test]
fn a_damaged_file_keeps_what_can_be_read_and_waits_for_the_rest() {
    assert_eq!(outcome(&FIXTURE[..200], BOOT, NOW), (1, Some(Doubt::Damaged), 60_000), "truncated");
    assert_eq!(outcome(&changed(64 + 48, b'L'), BOOT, NOW), (5, Some(Doubt::Damaged), 60_000), "a name");
    assert_eq!(outcome(&changed(64 + 39, 0xff), BOOT, NOW), (5, Some(Doubt::Damaged), 60_000), "a size");
    assert_eq!(outcome(&changed(0, b'?'), BOOT, NOW), (0, Some(Doubt::Damaged), 90_000), "the header");
    assert_eq!(outcome(&changed(7, b'3'), BOOT, NOW), (0, Some(Doubt::UnknownVersion), 90_000));
}

#[test]
fn a_file_that_was_cut_between_two_entries_is_damaged() {
    assert_eq!(outcome(&FIXTURE[..128], BOOT, NOW), (1, Some(Doubt::Damaged), 60_000));
}

#[test]
fn each_doubt_names_its_cause() {
    assert_eq!(
        [Doubt::HostCrashed, Doubt::Damaged, Doubt::UnknownVersion].map(|doubt| doubt.to_string()),
        ["the host has crashed", "it is damaged", "a newer lockfence wrote it"]
    );
}

#[test]
fn a_lease_is_read_only_before_its_end() {
    let locks_after = |ms| {
        let mono = NOW.mono.plus_ms(ms);
        outcome(FIXTURE, BOOT, Now { mono, wall: NOW.wall_of(mono) }).0
    };
    assert_eq!([4999, 5000].map(locks_after), [5, 2]);
}

#[test]
fn a_stand_in_is_named_after_the_owner_in_the_file_and_no_such_name_has_that_id() {
    let (_, _, memo) = memos().next().unwrap();
    let id = u64::from_le_bytes(FIXTURE[64 + 8..][..8].try_into().unwrap());
    let names = [id, id + 1].map(|id| format!("stand-in/{id:016x}"));
    let lock = recovered(&Lock::default(), vec![memo], &Issuer::default(), NOW);
    assert_eq!(*lock.holders().next().unwrap().owner.bytes(), *names[0].as_bytes());
    assert!(names.iter().all(|name| OwnerId::of(OwnerName::new(name.as_bytes())) != memo.owner));
}

#[test]
fn a_damaged_token_does_not_use_up_the_tokens() {
    let (ledger, _) = open(&changed(64 + 16 + 6, 0x1f), BOOT, NOW);
    let mut issuer = Issuer::default();
    issuer.start(NOW);
    let lock = recovered(&Lock::default(), ledger.missing(0, LEASES[0].1).unwrap(), &issuer, NOW);
    assert_eq!((lock.holder_count(), lock.counter()), (1, issuer.floor()));
}

#[test]
fn expired_leases_make_room_for_new_ones() {
    let (mut ledger, _) = open(FIXTURE, BOOT, NOW);
    let (_, _, memo) = memos().next().unwrap();
    for minute in 1..10 {
        let mono = NOW.mono.plus_ms(minute * 60_000);
        let now = Now { mono, wall: NOW.wall_of(mono) };
        assert_eq!(ledger.sweep(mono), []);
        let memo = Memo { since: mono, lease: Lease::new(Ttl::from_ms(1000).unwrap(), mono), ..memo };
        (0..900_u32).for_each(|lock| ledger.record(0, &lock.to_le_bytes(), &[memo], now));
    }
    assert_eq!((ledger.missing_count(), ledger.storage().bytes().len()), (0, FIXTURE.len()));
}
