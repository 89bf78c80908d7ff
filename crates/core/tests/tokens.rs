//! The tokens of a lock always rise, even if data is lost: random histories of a primary, its replica and its disk.
#![allow(clippy::unwrap_used, clippy::panic, clippy::indexing_slicing, reason = "tests")]

use std::collections::BTreeMap;

use lockfence_core::clock::{Instant, Now, Wall};
use lockfence_core::error::Refusal;
use lockfence_core::ids::Token;
use lockfence_core::limits::{MIN_TOKEN_AHEAD_US, TOKEN_MAX};
use lockfence_core::token::Issuer;
use proptest::collection::vec;
use proptest::prelude::*;

const SECOND: u64 = 1_000_000;
const BEGAN: u64 = 1_767_225_600 * SECOND;

/// Two databases with two locks each: `db * 2 + name`.
type Lock = usize;

#[derive(Clone, Copy, Debug)]
enum Command {
    Del(Lock),
    /// RENAME, or MOVE to another database.
    Rename(Lock, Lock),
    FlushAll,
    SwapDb,
}

/// A change that replicas and the AOF get.
#[derive(Clone, Copy, Debug)]
enum Sent {
    Granted(Lock, u64),
    Command(Command),
}

/// The part of a server that matters for tokens: the counters of its locks, and its issuer.
#[derive(Clone, Debug, Default)]
struct Server {
    counters: BTreeMap<Lock, u64>,
    issuer: Issuer,
}

impl Server {
    fn start(data: &Self, now: Now) -> Self {
        let mut server = Self { counters: data.counters.clone(), issuer: Issuer::default() };
        server.issuer.observe(data.issuer.highest());
        server.issuer.start(now);
        server
    }

    fn follow(&mut self, sent: Sent) {
        match sent {
            Sent::Granted(lock, token) => {
                self.counters.insert(lock, token);
                self.issuer.observe(token);
            }
            Sent::Command(Command::Del(lock)) => {
                self.unlink(lock);
            }
            Sent::Command(Command::Rename(from, to)) => {
                if self.counters.contains_key(&from) {
                    self.unlink(to);
                    let counter = self.unlink(from).unwrap();
                    self.counters.insert(to, counter);
                }
            }
            Sent::Command(Command::FlushAll) => {
                self.counters.clear();
                self.issuer.records_removed();
            }
            Sent::Command(Command::SwapDb) => {
                let counters = std::mem::take(&mut self.counters);
                self.counters = counters.into_iter().map(|(lock, counter)| (lock ^ 2, counter)).collect();
                self.issuer.records_removed();
            }
        }
    }

    /// The record leaves its key, with its counter.
    fn unlink(&mut self, lock: Lock) -> Option<u64> {
        let counter = self.counters.remove(&lock)?;
        self.issuer.record_removed(counter);
        Some(counter)
    }
}

#[derive(Clone, Copy, Debug)]
enum Step {
    Grant {
        lock: Lock,
        ahead_s: u64,
    },
    Run(Command),
    Pass {
        seconds: u64,
    },
    /// The wall clocks of both are set.
    SetClocks {
        by_s: i64,
    },
    /// The primary restarts, and may lose the last second of data.
    Restart {
        loses: bool,
    },
    /// The replica becomes the primary. It may lack the last second of data, and its clock differs by up to 19 s.
    Failover {
        skew_s: i64,
    },
}

fn steps() -> impl Strategy<Value = Vec<Step>> {
    let lock = || 0..4_usize;
    let command = prop_oneof![
        lock().prop_map(Command::Del),
        (lock(), lock())
            .prop_filter("two locks", |(from, to)| from != to)
            .prop_map(|(from, to)| Command::Rename(from, to)),
        Just(Command::FlushAll),
        Just(Command::SwapDb),
    ];
    let step = prop_oneof![
        6 => (lock(), prop_oneof![Just(0), 0..=10_u64]).prop_map(|(lock, ahead_s)| Step::Grant { lock, ahead_s }),
        4 => command.prop_map(Step::Run),
        3 => (0..40_u64).prop_map(|seconds| Step::Pass { seconds }),
        1 => (-60..60_i64).prop_map(|by_s| Step::SetClocks { by_s }),
        1 => any::<bool>().prop_map(|loses| Step::Restart { loses }),
        1 => (-19..=19_i64).prop_map(|skew_s| Step::Failover { skew_s }),
    ];
    vec(step, 1..40)
}

struct World {
    wall: u64,
    primary: Server,
    replica: Server,
    /// Changes that the replica and the disk do not have yet, with their times.
    tail: Vec<(u64, Sent)>,
    /// Seconds since the last start or promotion. Tokens may repeat if data is lost twice within 30 s.
    age_s: u64,
    /// The clock was set back, and is still behind the tokens. If data is lost then, tokens may repeat.
    clock_is_behind: bool,
    /// When data was last lost, s.
    lost_at: Option<u64>,
    clock: u64,
    last: BTreeMap<Lock, u64>,
}

impl World {
    fn new() -> Self {
        let server = Server::start(&Server::default(), now(BEGAN));
        let (primary, replica) = (server.clone(), server);
        Self {
            wall: BEGAN,
            primary,
            replica,
            tail: Vec::new(),
            age_s: 0,
            clock_is_behind: false,
            lost_at: None,
            clock: 0,
            last: BTreeMap::new(),
        }
    }

    fn send(&mut self, sent: Sent) {
        self.tail.push((self.clock, sent));
    }

    fn sync(&mut self, older_than: u64) {
        while self.tail.first().is_some_and(|(at, _)| *at < older_than) {
            let (_, sent) = self.tail.remove(0);
            self.replica.follow(sent);
        }
    }

    /// Data is lost only while tokens must not repeat.
    fn loses(&mut self) -> bool {
        let may_lose = self.age_s >= 30 && !self.clock_is_behind;
        if may_lose {
            self.lost_at = Some(self.clock);
        }
        may_lose
    }

    fn step(&mut self, step: Step) {
        match step {
            Step::Grant { lock, ahead_s } => self.grant(lock, ahead_s * SECOND),
            Step::Run(command) => {
                self.primary.follow(Sent::Command(command));
                self.send(Sent::Command(command));
            }
            Step::Pass { seconds } => {
                self.clock += seconds;
                self.wall += seconds * SECOND;
                self.age_s += seconds;
                self.sync(self.clock);
                let highest = self.primary.issuer.highest().max(self.primary.issuer.floor());
                self.clock_is_behind &= highest > self.wall + MIN_TOKEN_AHEAD_US;
            }
            Step::SetClocks { by_s } => {
                if by_s < 0 && self.lost_at.is_some_and(|at| self.clock < at + 300) {
                    return;
                }
                self.wall = self.wall.saturating_add_signed(by_s * SECOND.cast_signed());
                self.clock_is_behind |= by_s < 0;
                self.sync(u64::MAX);
            }
            Step::Restart { loses } => {
                if !loses || !self.loses() {
                    self.sync(u64::MAX);
                }
                self.primary = Server::start(&self.replica, now(self.wall));
                self.started();
            }
            Step::Failover { skew_s } => {
                if !self.loses() {
                    self.sync(u64::MAX);
                }
                self.wall = self.wall.saturating_add_signed(skew_s * SECOND.cast_signed());
                self.clock_is_behind |= skew_s < 0;
                self.primary = self.replica.clone();
                self.primary.issuer.start(now(self.wall));
                self.started();
            }
        }
    }

    fn started(&mut self) {
        (self.age_s, self.tail) = (0, Vec::new());
        self.replica = self.primary.clone();
    }

    fn grant(&mut self, lock: Lock, ahead_us: u64) {
        let counter = self.primary.counters.get(&lock).copied().unwrap_or(0);
        let min_token = Token::new(self.wall + ahead_us);
        self.primary.issuer.check_min_token(min_token, counter, now(self.wall)).unwrap();
        let token = self.primary.issuer.next(counter, min_token, now(self.wall)).unwrap().get();
        let before = self.last.insert(lock, token);
        assert!(before.is_none_or(|before| before < token), "{token} after {before:?}");
        self.primary.follow(Sent::Granted(lock, token));
        self.send(Sent::Granted(lock, token));
    }
}

const fn now(wall: u64) -> Now {
    Now { mono: Instant::from_micros(0), wall: Wall::from_micros(wall) }
}

proptest! {
    #![proptest_config(ProptestConfig {
        cases: ProptestConfig::default().cases * 10, failure_persistence: None, rng_seed: proptest::test_runner::RngSeed::Fixed(11),
        ..ProptestConfig::default()
    })]

    #[test]
    fn tokens_of_a_lock_rise(steps in steps()) {
        let mut world = World::new();
        steps.into_iter().for_each(|step| world.step(step));
    }
}

#[test]
fn mintoken_is_accepted_up_to_10_s_ahead_of_the_clock_or_the_last_start() {
    let mut issuer = Issuer::default();
    let accepts = |issuer: &Issuer, token: u64, counter| {
        issuer.check_min_token(Token::new(token), counter, now(BEGAN)).is_ok()
    };
    assert!(accepts(&issuer, BEGAN + 10 * SECOND, 0));
    assert!(!accepts(&issuer, BEGAN + 10 * SECOND + 1, 0));
    assert!(accepts(&issuer, BEGAN + 70 * SECOND, BEGAN + 70 * SECOND), "the lock has issued it already");
    issuer.start(now(BEGAN));
    assert!(accepts(&issuer, BEGAN + 40 * SECOND, 0));
    // A deleted lock raises the floor, but not how far ahead `MINTOKEN` may be.
    issuer.record_removed(BEGAN + 40 * SECOND);
    assert!(!accepts(&issuer, BEGAN + 40 * SECOND + 1, 0));
}

#[test]
fn a_restored_lock_may_be_60_s_ahead() {
    let issuer = Issuer::default();
    assert!(issuer.accepts_restored(BEGAN + 60 * SECOND, now(BEGAN)));
    assert!(!issuer.accepts_restored(BEGAN + 60 * SECOND + 1, now(BEGAN)));
}

#[test]
fn after_the_highest_token_there_is_none() {
    let issuer = Issuer::default();
    assert_eq!(issuer.next(TOKEN_MAX - 1, None, now(BEGAN)).map(Token::get), Ok(TOKEN_MAX));
    assert_eq!(issuer.next(TOKEN_MAX, None, now(BEGAN)), Err(Refusal::Exhausted));
}

#[test]
fn a_removed_record_raises_the_floor_but_not_that_of_the_start() {
    let mut issuer = Issuer::default();
    issuer.start(now(BEGAN));
    issuer.record_removed(BEGAN + 35 * SECOND);
    assert_eq!(issuer.floor(), BEGAN + 35 * SECOND + 1);
    assert_eq!(issuer.floor_at_start(), BEGAN + 30 * SECOND);
    assert_eq!(issuer.ahead_us(now(BEGAN + 5 * SECOND)), 30 * SECOND + 1);
}

#[test]
fn a_record_can_be_forgotten_once_the_clock_has_passed_its_counter() {
    let can_forget = |counter| Issuer::default().can_forget(counter, now(BEGAN));
    assert_eq!([BEGAN - 1, BEGAN, BEGAN + 1].map(can_forget), [true, false, false]);
}
