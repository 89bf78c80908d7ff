//! Many free locks at once in one process, over a slow network: separate locks, readers, semaphore holders and a group.
//!
//! A worker's arguments are the name of a driver or a peer, and the server's port. It reads a line for each round:
//! `<lock> <kind> <count>`. It acquires that many locks concurrently, or as one group, and releases them once it has them
//! all. The worker then prints the seconds that it took to acquire and to release.
//!
//! The line `<lock> stream <count> <gap ms> <hold ms> <wait ms>` starts that many readers instead, one after each gap. The
//! worker then prints how many got the lock, and the longest wait of any reader in seconds. `readers.rs` uses this.

use std::io;
use std::path::PathBuf;
use std::time::{Duration, Instant};

use lockfence_testkit::{Proxy, Server, cmd};

use self::Kind::{Group, Locks, Readers, Semaphore};
use super::lineup::Language::{self, Go, Java, Node, Python, Rust};
use super::load::{set_delay, warm_up};
use super::team::{Worker, await_rest};
use super::{Arena, FEW_ROUNDS};
use crate::limits::Bounds;
use crate::results::{Column, Row};
use crate::rounds::{in_turns, median};

pub(super) const HOLDERS: usize = 200;
const GROUP_SIZE: usize = 100;
/// In each direction.
pub(super) const DELAY: Duration = Duration::from_millis(10);
/// In round trips, to acquire and to release.
const GROUP_GOALS: (f64, f64) = (12.0, 3.0);
const GROUP_LIMITS: (f64, f64) = (15.0, 6.0);
/// A pool of 20 connections needs about half as many round trips for a semaphore's holders.
const HOLDERS_LIMIT: f64 = 50.0;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Kind {
    Locks,
    Readers,
    Semaphore,
    Group,
}

const KINDS: &[Kind] = &[Locks, Readers, Semaphore, Group];

struct Entrant {
    title: &'static str,
    name: &'static str,
    kinds: &'static [Kind],
    is_ours: bool,
}

const fn ours(title: &'static str, name: &'static str) -> Entrant {
    Entrant { title, name, kinds: KINDS, is_ours: true }
}

const fn peer(title: &'static str, name: &'static str, kinds: &'static [Kind]) -> Entrant {
    Entrant { title, name, kinds, is_ours: false }
}

/// The other peers have no readers, semaphores or groups.
const HEATS: [(Language, &[Entrant]); 5] = [
    (Python, &[ours("Python threads", "threads"), ours("Python asyncio", "asyncio")]),
    (
        Node,
        &[
            ours("Node.js", "ioredis"),
            peer("redis-semaphore", "redis-semaphore", &[Locks, Semaphore]),
            peer("redlock", "redlock", &[Locks, Group]),
        ],
    ),
    (Go, &[ours("Go", "go-redis"), peer("redislock", "redislock", &[Locks, Group])]),
    (
        Java,
        &[
            ours("Java (Lettuce)", "lettuce"),
            ours("Java (Jedis)", "jedis with a pool of 64"),
            peer("Redisson", "redisson", KINDS),
            peer("Redisson, group in one hash", "redisson with one hash", &[Group]),
        ],
    ),
    (Rust, &[ours("Rust", "tokio")]),
];

/// The seconds that one round took.
struct Times {
    acquire: f64,
    release: f64,
}

impl Arena {
    pub(crate) fn batch(&mut self) -> io::Result<Vec<Column>> {
        let mut columns = [
            Column::new(format!("{HOLDERS} separate locks")),
            Column::new(format!("{HOLDERS} readers")),
            Column::new(format!("{HOLDERS} semaphore holders")),
            Column::new(format!("acquire a group of {GROUP_SIZE}")),
            Column::new("release the group"),
        ];
        for (language, entrants) in HEATS {
            if self.includes(language) {
                self.batch_heat(language, entrants, &mut columns)?;
            }
        }
        Ok(columns.into())
    }

    fn batch_heat(
        &mut self,
        language: Language,
        entrants: &[Entrant],
        columns: &mut [Column; 5],
    ) -> io::Result<()> {
        let server = Server::start(self.kind);
        let proxy = Proxy::to(&server);
        let program = self.programs.batch_worker(language, None)?;
        let runners = entrants.iter().map(|entrant| Runner::start(&program, entrant.name, proxy.port()));
        let mut runners = runners.collect::<io::Result<Vec<_>>>()?;
        let mut sides: Vec<_> = runners.iter_mut().zip(entrants).collect();
        self.effort.warm_up(&mut sides, warm_up(language) / 2, |(runner, entrant), turn| {
            runner.warm_up(entrant.kinds, turn);
        });

        set_delay(&proxy, DELAY);
        let round_trip = round_trip(&proxy);
        // The first round opens the connections that only a slow network needs.
        let rounds = in_turns(runners.len(), 1 + self.effort.times(FEW_ROUNDS), |side| {
            KINDS
                .iter()
                .map(|&kind| entrants[side].kinds.contains(&kind).then(|| runners[side].round(kind)))
                .collect()
        });
        for (entrant, rounds) in entrants.iter().zip(rounds) {
            for (column, row) in columns.iter_mut().zip(rows(entrant, &rounds[1..], round_trip)) {
                column.rows.extend(row);
            }
        }
        Ok(())
    }
}

/// The entrant's row in each column. It compares a time with that of one round trip, so its ratio is in round trips.
fn rows(entrant: &Entrant, rounds: &[Vec<Option<Times>>], round_trip: f64) -> [Option<Row>; 5] {
    let title = if entrant.is_ours { format!("**{}**", entrant.title) } else { entrant.title.to_owned() };
    let row = |kind: Kind, time: fn(&Times) -> f64| {
        let times: Option<Vec<f64>> =
            rounds.iter().map(|round| round[kind as usize].as_ref().map(time)).collect();
        Some(Row::new(&title, "ms", median(times?) * 1e3, round_trip * 1e3))
    };
    let [separate, readers, semaphore, group] =
        [Locks, Readers, Semaphore, Group].map(|kind| row(kind, |times| times.acquire));
    let release = row(Group, |times| times.release);
    let Some(baseline) = separate.as_ref().map(Row::ratio).filter(|_| entrant.is_ours) else {
        return [separate, readers, semaphore, group, release];
    };
    let bounded = |row: Option<Row>, goal, limit| row.map(|row| Bounds::at_most(goal, limit).on(row));
    [
        separate,
        bounded(readers, 2.0 * baseline, HOLDERS_LIMIT),
        bounded(semaphore, 2.0 * baseline, HOLDERS_LIMIT),
        bounded(group, GROUP_GOALS.0, GROUP_LIMITS.0),
        bounded(release, GROUP_GOALS.1, GROUP_LIMITS.1),
    ]
}

/// In seconds, with the proxy's own overhead.
pub(super) fn round_trip(proxy: &Proxy) -> f64 {
    const PINGS: usize = 15;
    let mut conn = proxy.connect();
    median((0..PINGS).map(|_| {
        let began = Instant::now();
        cmd!(conn, "PING");
        began.elapsed().as_secs_f64()
    }))
}

pub(super) struct Runner {
    worker: Worker,
    rounds: usize,
}

impl Runner {
    pub(super) fn start(program: &[PathBuf], name: &str, port: u16) -> io::Result<Self> {
        Ok(Self { worker: Worker::start(program, name, &[port])?, rounds: 0 })
    }

    pub(super) fn warm_up(&mut self, kinds: &[Kind], length: Duration) {
        let began = Instant::now();
        while began.elapsed() < length {
            for &kind in kinds {
                self.round(kind);
            }
        }
    }

    /// How many readers acquire and release a free lock per second, if they start in batches of `size`.
    pub(super) fn readers_per_second(&mut self, size: usize) -> f64 {
        let batches = (0..HOLDERS / size).map(|_| self.batch(Readers, size));
        let seconds: f64 = batches.map(|times| times.acquire + times.release).sum();
        await_rest(std::slice::from_ref(&self.worker));
        HOLDERS as f64 / seconds
    }

    fn round(&mut self, kind: Kind) -> Times {
        let times = self.batch(kind, if kind == Group { GROUP_SIZE } else { HOLDERS });
        await_rest(std::slice::from_ref(&self.worker));
        times
    }

    fn batch(&mut self, kind: Kind, count: usize) -> Times {
        // A new name, because a library may remember something about a lock that it has used.
        self.rounds += 1;
        let lock = format!("{}:{}", self.worker.name(), self.rounds);
        self.worker.write(&format!("{lock} {kind:?} {count}").to_lowercase());
        let (acquire, release) = self.worker.read_pair();
        Times { acquire, release }
    }
}

#[cfg(test)]
mod tests {
    use super::{Entrant, Times, ours, peer, rows};
    use crate::limits::is_crossed;
    use crate::results::Part;

    /// Which columns fail if every acquire and release takes that many round trips.
    fn failures(entrant: &Entrant, acquire: f64, release: f64) -> [bool; 5] {
        let round = (0..4).map(|_| Some(Times { acquire, release })).collect();
        rows(entrant, &[round], 1.0).map(|row| is_crossed(Part::Batch, &row.unwrap()))
    }

    #[test]
    fn a_group_fails_unless_it_is_acquired_in_large_batches() {
        assert_eq!(failures(&ours("", ""), 13.0, 2.0), [false; 5]);
        assert_eq!(failures(&ours("", ""), 103.0, 100.0), [false, true, true, true, true]);
        assert_eq!(failures(&ours("", ""), 23.0, 10.0), [false, false, false, true, true]);
        assert_eq!(failures(&peer("", "", &[]), 205.0, 103.0), [false; 5]);
    }
}
