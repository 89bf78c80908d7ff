//! A primary without an AOF crashes and restarts at once, in a simulation with one to four replicas that may crash too.
#![allow(clippy::unwrap_used, clippy::indexing_slicing, reason = "tests")]

use std::cmp::Reverse;

use lockfence_core::clock::Instant;
use lockfence_core::step_aside::{GiveUp, Position, Promoter, Unsaved, Wait, Writes};
use lockfence_testkit::Random;

const STEP_MS: u64 = 100;
const NEVER: u64 = u64::MAX;
/// From a promotion until the old primary is a replica.
const DEMOTED_AFTER_MS: u64 = 12_000;

fn position(offset: u64) -> Position {
    Position::new(b"the crashed primary", offset)
}

fn at(ms: u64) -> Instant {
    Instant::default().plus_ms(1_000_000 + ms)
}

#[derive(Debug)]
struct Replica {
    offset: u64,
    /// As in Sentinel: the lowest is preferred, and 0 is never promoted.
    priority: u64,
    /// When it runs, counted from the primary's restart.
    up: std::ops::Range<u64>,
    /// When in each second it asks to sync.
    phase_ms: u64,
}

#[derive(Debug)]
struct World {
    promoter: Promoter,
    down_after_ms: u64,
    replicas: Vec<Replica>,
    snapshot: u64,
    stored: Option<Unsaved>,
    /// The offsets of the latest fenced write and of the latest grant or write that clients were told of.
    told_written: u64,
    told: u64,
    /// A supervisor restarts the primary this often.
    probe_ms: u64,
}

#[derive(Debug, PartialEq, Eq)]
enum Outcome {
    Kept { after_ms: u64 },
    Replaced { offset: u64 },
}

impl World {
    /// Runs a primary until it crashes.
    fn new(random: &mut Random) -> Self {
        let replica = |_| Replica {
            offset: 0,
            priority: *random.pick(&[0, 50, 100, 100]),
            up: 0..NEVER,
            phase_ms: random.below(10) * STEP_MS,
        };
        let mut replicas: Vec<_> = (0..4).map(replica).collect();
        replicas.truncate(1 + random.index(4));
        let mut world = Self {
            promoter: *random.pick(&[Promoter::Cluster, Promoter::Sentinels]),
            down_after_ms: *random.pick(&[3000, 30_000, 30_000, 60_000]),
            replicas,
            snapshot: 0,
            stored: None,
            told_written: 0,
            told: 0,
            probe_ms: *random.pick(&[NEVER, NEVER, 10_000]),
        };
        let (mut writes, mut offset, mut held) = (Writes::default(), 0, Vec::new());
        let fences = random.below(4) > 0;
        for _ in 0..random.below(40) {
            offset += 1;
            match random.below(8) {
                0 => world.snapshot = offset,
                1..3 if fences => {
                    writes.note();
                    held.push((offset, true));
                }
                3..5 => held.push((offset, false)),
                _ => {}
            }
            for replica in &mut world.replicas {
                replica.offset = replica.offset.max(offset.saturating_sub(random.below(3)));
            }
            let confirmed = world.replicas.iter().map(|replica| replica.offset).min().unwrap();
            if writes.observe(offset) && !held.is_empty() {
                world.stored = writes.unsaved(position(confirmed));
            }
            for (offset, is_write) in held.extract_if(.., |(offset, _)| *offset <= confirmed) {
                world.told = offset;
                world.told_written = if is_write { offset } else { world.told_written };
            }
        }
        world
    }

    /// Some replicas restart from their own snapshots, or die for good.
    fn harm_replicas(&mut self, random: &mut Random) {
        for replica in &mut self.replicas {
            match random.below(4) {
                0 => replica.up.end = random.below(50_000),
                1 => {
                    replica.offset = random.below(replica.offset + 1);
                    replica.up.start = random.below(2) * random.below(50_000);
                }
                _ => {}
            }
        }
    }

    /// The sentinels need about a second to learn that a replica has returned. One that asks later than that is not covered.
    fn candidates(&self, ms: u64) -> Vec<&Replica> {
        let is_known =
            |replica: &Replica| replica.up.contains(&ms) && replica.up.contains(&ms.saturating_sub(1000));
        self.replicas.iter().filter(|replica| replica.priority > 0 && is_known(replica)).collect()
    }

    fn restart(&self) -> Outcome {
        let Some(lost) = self.stored.filter(|stored| !stored.is_saved_in(position(self.snapshot))) else {
            return Outcome::Kept { after_ms: 0 };
        };
        let (mut wait, mut last_pong_ms) = (Wait::new(lost, self.promoter, at(0)), 0);
        for ms in (0..100_000).step_by(STEP_MS as usize) {
            if ms > 0 && ms % self.probe_ms == 0 {
                wait = Wait::new(wait.unsaved(), self.promoter, at(ms));
            }
            let asks = |replica: &&Replica| replica.up.contains(&ms) && ms % 1000 == replica.phase_ms;
            for replica in self.replicas.iter().filter(asks) {
                wait.on_sync_request(position(replica.offset), at(ms));
            }
            wait.on_sentinel(at(ms));
            if wait.gives_up(at(ms)).is_some() {
                return Outcome::Kept { after_ms: ms };
            }
            if !wait.looks_down(at(ms)) {
                last_pong_ms = ms;
            }
            let candidates = self.candidates(ms);
            let promoted = if let Some(turn) = wait.take_turn(at(ms)) {
                let asked = candidates.get(turn as usize % candidates.len().max(1));
                asked.filter(|replica| position(replica.offset).covers(wait.unsaved().confirmed))
            } else {
                let best =
                    candidates.iter().min_by_key(|replica| (replica.priority, Reverse(replica.offset)));
                best.filter(|_| ms - last_pong_ms > self.down_after_ms)
            };
            if let Some(replica) = promoted {
                wait.on_sentinel(at(ms + DEMOTED_AFTER_MS));
                assert_eq!(wait.gives_up(at(ms + DEMOTED_AFTER_MS)), None, "it resumes beside its successor");
                return Outcome::Replaced { offset: replica.offset };
            }
        }
        unreachable!("the wait does not end: {self:?}");
    }
}

fn worlds() -> impl Iterator<Item = (World, Random)> {
    (0..5000).map(Random::new).map(|mut random| (World::new(&mut random), random))
}

#[test]
fn one_crash_loses_no_fenced_write_if_a_replica_can_be_promoted_in_time() {
    let mut saved = 0;
    for (world, _) in worlds() {
        let is_in_time = world.promoter == Promoter::Cluster || world.down_after_ms <= 30_000;
        let offset = match world.restart() {
            _ if !is_in_time || world.candidates(0).is_empty() => continue,
            Outcome::Kept { .. } => world.snapshot,
            Outcome::Replaced { offset } => offset,
        };
        assert!(offset >= world.told_written, "{world:?}");
        saved += u32::from(world.snapshot < world.told_written);
    }
    assert!(saved > 500, "only {saved} worlds had writes to lose");
}

#[test]
fn a_successor_has_the_snapshot_and_every_lease_whatever_else_fails() {
    let (mut replaced, mut kept) = (0, 0);
    for (mut world, mut random) in worlds() {
        world.harm_replicas(&mut random);
        match world.restart() {
            Outcome::Replaced { offset } => {
                assert!(offset >= world.told.max(world.snapshot), "{world:?}");
                replaced += 1;
            }
            Outcome::Kept { after_ms } => {
                assert!(after_ms <= 63_000, "{after_ms} ms in {world:?}");
                kept += u32::from(after_ms > 0);
            }
        }
    }
    assert!(replaced > 300 && kept > 300, "{replaced} were replaced, and {kept} gave up");
}

#[test]
fn a_primary_without_fenced_writes_does_not_wait() {
    let mut writes = Writes::default();
    assert!(!writes.observe(5));
    assert_eq!(writes.unsaved(position(5)), None);
    writes.note();
    assert!(writes.observe(7) && writes.observe(9));
    let unsaved = writes.unsaved(position(9)).unwrap();
    assert!(unsaved.is_saved_in(position(7)), "later grants are in the lease file");
    assert!(!unsaved.is_saved_in(position(6)) && !unsaved.is_saved_in(Position::new(b"another", 9)));
    assert!(writes.unsaved(position(6)).unwrap().is_saved_in(position(6)), "the write was not confirmed");
}

#[test]
fn no_replica_is_trusted_until_it_has_the_stand_ins_of_evicted_locks() {
    let mut writes = Writes::default();
    writes.note();
    writes.observe(7);
    writes.note_missing_leases();
    assert_eq!(writes.unsaved(position(9)), None);
    writes.observe(12);
    writes.observe(15);
    assert_eq!([11, 12].map(|offset| writes.unsaved(position(offset)).is_some()), [false, true]);
}

fn waiting(promoter: Promoter) -> Wait {
    Wait::new(Unsaved { confirmed: position(9), written: 7, waiting_since: None }, promoter, at(0))
}

#[test]
fn a_wait_needs_a_proof_within_three_seconds_and_a_sentinel() {
    let mut wait = waiting(Promoter::Sentinels);
    assert!(!wait.looks_down(at(0)));
    assert_eq!([2999, 3000].map(|ms| wait.gives_up(at(ms))), [None, Some(GiveUp::NoProof)]);
    wait.on_sync_request(position(9), at(1000));
    assert_eq!([3999, 4000].map(|ms| wait.looks_down(at(ms))), [true, false]);
    assert_eq!([2999, 3000].map(|ms| wait.gives_up(at(ms))), [None, Some(GiveUp::NoSentinel)]);
    wait.on_sentinel(at(10_000));
    assert_eq!([12_999, 13_000].map(|ms| wait.gives_up(at(ms))), [None, Some(GiveUp::NoSentinel)]);
    wait.on_sentinel(at(15_000));
    assert_eq!([15_999, 16_000].map(|ms| wait.gives_up(at(ms))), [None, Some(GiveUp::NoFailover)]);
    wait.on_sync_request(position(8), at(1100));
    assert_eq!(wait.gives_up(at(1100)), Some(GiveUp::StaleReplica));
}

#[test]
fn a_cluster_node_answers_pings_and_asks_one_replica_a_second() {
    let mut wait = waiting(Promoter::Cluster);
    wait.on_sync_request(position(8), at(0));
    assert_eq!(wait.take_turn(at(0)), None);
    wait.on_sync_request(position(9), at(500));
    assert_eq!([500, 1499, 1500, 3500].map(|ms| wait.take_turn(at(ms))), [Some(0), None, Some(1), None]);
    assert_eq!((wait.looks_down(at(500)), wait.gives_up(at(4000))), (false, None));
    wait.on_sync_request(position(9), at(10_500));
    assert_eq!(wait.gives_up(at(10_500)), Some(GiveUp::NoFailover));
}
