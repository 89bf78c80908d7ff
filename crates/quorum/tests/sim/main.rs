//! Simulation of the quorum protocol. Each seed gives one world with its own faults: lost, late, repeated and reordered
//! messages, partitions, crashes with and without data, paused nodes, LOCK.BREAK and DEL, clocks that drift and jump,
//! and programs that pause, die or cancel. The nodes run the module's own core. Some worlds mix shared and exclusive
//! locks.
//!
//! Checked in every world:
//! - the tokens of confirmed grants that exclude each other are unique and rise in real time;
//! - at any time the lock has one writer or several readers, and no renewal keeps it after a LOCK.BREAK;
//! - no grant comes while the lease of a lost lock would still run, unless its holder has let go;
//! - a waiter gets the lock while a majority is up, and every wait ends by its deadline;
//! - one ttl after the end of a world, and one more for each dead waiter, no lease and no waiter is left.
//!
//! [`waiting`] checks shares, delays and costs in worlds that are made for that, and [`one_failure`] checks that locks last.
//!
//! `LOCKFENCE_LENGTH=full` runs all worlds, `LOCKFENCE_SIM_SEEDS=n` runs n worlds with faults, and
//! `LOCKFENCE_SIM_SEED=n` runs world n and prints its events on stderr.
#![allow(
    clippy::unwrap_used,
    clippy::expect_used,
    clippy::panic,
    clippy::indexing_slicing,
    clippy::arithmetic_side_effects,
    reason = "tests"
)]

mod checks;
mod client;
mod dropped;
mod faults;
mod network;
mod node;
mod one_failure;
mod rng;
mod stats;
mod waiting;
mod world;

use std::sync::Mutex;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Instant;

use lockfence_core::ids::Mode;
use lockfence_quorum::{Command, SendId};

use checks::Report;
use client::ClientBug;
use node::NodeBug;
use stats::Stats;
use world::{Broken, World};

pub(crate) const TTL_US: u64 = 6_000_000;

/// The client's default for that ttl.
pub(crate) const NODE_TIMEOUT_US: u64 = 600_000;

/// Worlds of the main test at full length.
const SEEDS: u64 = 10_000;

/// A deliberate bug must be found within this many worlds.
const SEEDS_FOR_BUGS: u64 = 10_000;

/// Identifies a request: the client, its state machine, and the number of the request.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Msg {
    pub(crate) client: usize,
    pub(crate) key: u32,
    pub(crate) id: SendId,
    pub(crate) mode: Mode,
}

/// A request.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Ask {
    Plain(Command),
    Keep(Command),
    /// LOCK.INFO.
    Look,
}

impl Ask {
    pub(crate) fn command(self) -> Option<Command> {
        if let Self::Plain(command) | Self::Keep(command) = self { Some(command) } else { None }
    }

    pub(crate) fn waits(self) -> bool {
        matches!(self.command(), Some(Command::Acquire { wait_ms: Some(_), .. }))
    }

    pub(crate) fn raises(self) -> bool {
        matches!(self.command(), Some(Command::Extend { min_token: Some(_), .. }))
    }
}

/// All `worlds` take minutes, so by default a fortieth of them runs.
fn worlds(worlds: u64) -> u64 {
    lockfence_testkit::by_length(worlds / 40, worlds.div_ceil(10), worlds)
}

fn number(name: &str) -> Option<u64> {
    std::env::var(name).ok().map(|value| value.parse().expect("a number"))
}

#[derive(Default)]
struct Found {
    stats: Stats,
    /// The seed of a world in which too little happened to prove anything.
    poor: Option<u64>,
    /// The failure with the lowest seed.
    report: Option<Report>,
}

/// Runs worlds on all processors, until one fails.
fn run_worlds(seeds: u64, broken: Broken) -> Found {
    let next = AtomicU64::new(0);
    let found: Mutex<Found> = Mutex::default();
    let threads = std::thread::available_parallelism().map_or(2, usize::from).min(4);
    std::thread::scope(|scope| {
        for _ in 0..threads {
            scope.spawn(|| {
                loop {
                    let seed = next.fetch_add(1, Ordering::Relaxed);
                    if seed >= seeds {
                        break;
                    }
                    let mut world = World::new(seed, broken, false);
                    world.run();
                    let mut found = found.lock().unwrap();
                    found.stats.add(&world.stats);
                    if !world.stats.is_enough() {
                        found.poor = Some(seed);
                    }
                    if let Some(report) = world.report {
                        if found.report.as_ref().is_none_or(|first| seed < first.seed) {
                            found.report = Some(report);
                        }
                        next.store(seeds, Ordering::Relaxed);
                    }
                }
            });
        }
    });
    found.into_inner().unwrap()
}

#[test]
fn holds_in_every_world() {
    if let Some(seed) = number("LOCKFENCE_SIM_SEED") {
        let mut world = World::new(seed, Broken::default(), true);
        world.run();
        eprintln!("{:?}", world.stats);
        assert!(world.report.is_none(), "{:?}", world.report);
        return;
    }
    let seeds = number("LOCKFENCE_SIM_SEEDS").unwrap_or(worlds(SEEDS));
    let began = Instant::now();
    let Found { stats, poor, report } = run_worlds(seeds, Broken::default());
    println!("{seeds} worlds: {stats:#?}\n{:.1} s", began.elapsed().as_secs_f64());
    assert!(
        report.is_none(),
        "{report:?}\nto print its events: LOCKFENCE_SIM_SEED={}",
        report.as_ref().unwrap().seed
    );
    assert_eq!(poor, None, "too little happened in this world");
    assert!(stats.of("grants_together") > seeds / 10, "readers met: {stats:?}");
}

/// Shows that the simulation can find bugs: each deliberate one breaks the expected rule.
#[test]
#[ignore = "long: make test-all"]
fn deliberate_bugs_are_found() {
    let client = |bug| Broken { client: Some(bug), ..Broken::default() };
    let node = |bug| Broken { node: Some(bug), ..Broken::default() };
    for (broken, rule) in [
        (client(ClientBug::ConfirmsItself), "token"),
        (client(ClientBug::OneOwner), "two holders"),
        (client(ClientBug::LongerLeases), "two holders"),
        (client(ClientBug::WallClock), "two holders"),
        (client(ClientBug::ReleasesAtLoss), "too early"),
        (client(ClientBug::NeverTimesOut), "no progress"),
        (node(NodeBug::ExtendReacquires), "broken"),
        (node(NodeBug::ForgetsAndGrants), "two holders"),
        (node(NodeBug::WriterBesideReaders), "two holders"),
    ] {
        let began = Instant::now();
        let report = run_worlds(SEEDS_FOR_BUGS, Broken { rule, ..broken }).report;
        let report = report.unwrap_or_else(|| panic!("{broken:?} was not found"));
        let Report { seed, at, what } = report;
        println!("{broken:?} found in {:.1} s, world {seed} at {at}: {what}", began.elapsed().as_secs_f64());
    }
}
