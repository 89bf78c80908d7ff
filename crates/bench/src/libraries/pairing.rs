//! Each library with the peer that it is compared with when there is no contention.

use std::io;
use std::time::Duration;

use lockfence_testkit::Server;

use super::Arena;
use super::lineup::Language::{self, Go, Java, Node, Python, Rust};
use super::lineup::{Lineup, SINGLE};
use super::load::{Load, Tally, connected, run, warm_up};
use super::team::Worker;
use crate::limits::Bounds;
use crate::results::Row;
use crate::rounds::in_turns;

pub(super) const CONCURRENT: usize = 50;
pub(super) const ROUNDS: usize = 13;
pub(super) const ROUND: Duration = Duration::from_millis(200);

/// One row of a table.
#[derive(Clone, Copy)]
pub(super) struct Pairing {
    pub(super) title: &'static str,
    pub(super) language: Language,
    pub(super) driver: &'static str,
    pub(super) peer: &'static str,
    /// If there are several servers, the last stores the data and the others form a quorum.
    pub(super) servers: usize,
    /// For the rate of locks, one at a time and concurrently.
    pub(super) lock: [Bounds; 2],
    /// The same for requests.
    pub(super) request: [Bounds; 2],
}

impl Pairing {
    const fn new(title: &'static str, language: Language, driver: &'static str, peer: &'static str) -> Self {
        Self { title, language, driver, peer, servers: 1, lock: [USUAL; 2], request: [USUAL; 2] }
    }

    /// Each pair is a goal and its limit.
    const fn held(self, lock: [(f64, f64); 2], request: [(f64, f64); 2]) -> Self {
        const fn both([serial, concurrent]: [(f64, f64); 2]) -> [Bounds; 2] {
            [Bounds::at_least(serial.0, serial.1), Bounds::at_least(concurrent.0, concurrent.1)]
        }
        Self { lock: both(lock), request: both(request), ..self }
    }

    /// Our rate beside that of the peer.
    pub(super) fn rate(&self, rounds: &[Vec<Tally>]) -> Row {
        Row::of_sides(self.title, "/s", rounds, Tally::per_second)
    }

    const fn on_a_quorum(self, title: &'static str) -> Self {
        Self { title, servers: 4, ..self }
    }
}

const USUAL: Bounds = Bounds::shown(0.8);

const NODE: Pairing = Pairing {
    lock: [USUAL, Bounds::at_least(1.4, 0.8)],
    request: [USUAL, Bounds::at_least(1.1, 0.8)],
    ..Pairing::new("Node.js vs. redis-semaphore", Node, "ioredis", "redis-semaphore")
};
pub(super) const GO: Pairing = Pairing {
    lock: [USUAL, Bounds::held(1.1)],
    ..Pairing::new("Go vs. redislock", Go, "go-redis", "redislock")
};
const RUST: Pairing = Pairing::new("Rust vs. rslock", Rust, "tokio", "rslock");
const RUST_ON_ONE_THREAD: Pairing =
    Pairing::new("Rust (one thread) vs. rslock", Rust, "tokio on one thread", "rslock on one thread");

/// If a goal is missed, or met only on some machines, its limit lies below the lowest measured ratio.
const PAIRINGS: [Pairing; 11] = [
    Pairing {
        lock: [Bounds::at_least(0.92, 0.8), USUAL],
        ..Pairing::new("Python threads vs. redis-py", Python, "threads", "redis-py")
    },
    Pairing {
        lock: [USUAL, Bounds::at_least(1.3, 0.8)],
        ..Pairing::new("Python asyncio vs. redis-py", Python, "asyncio", "redis-py asyncio")
    },
    NODE,
    Pairing { title: "Node.js (node-redis) vs. redis-semaphore", driver: "node-redis", ..NODE },
    GO,
    Pairing::new("Java (Lettuce) vs. Redisson", Java, "lettuce", "redisson"),
    // Redisson's default pool also has 64 connections.
    Pairing::new("Java (Jedis) vs. Redisson", Java, "jedis with a pool of 64", "redisson"),
    RUST.held([(0.95, 0.78), (1.15, 0.68)], [(0.9, 0.76), (1.0, 0.62)]),
    RUST_ON_ONE_THREAD.held([(0.9, 0.76), (1.0, 0.9)], [(0.85, 0.74), (0.85, 0.7)]),
    RUST.on_a_quorum("Rust vs. rslock, on a quorum")
        .held([(1.0, 0.8), (1.25, 0.7)], [(0.85, 0.7), (1.1, 0.66)]),
    RUST_ON_ONE_THREAD
        .on_a_quorum("Rust (one thread) vs. rslock, on a quorum")
        .held([(1.0, 0.8), (1.05, 0.62)], [(0.85, 0.65), (0.9, 0.55)]),
];

impl Arena {
    pub(super) fn pairings(&self) -> Vec<Pairing> {
        PAIRINGS.into_iter().filter(|pairing| self.includes(pairing.language)).collect()
    }

    pub(super) fn servers_of(&self, pairing: &Pairing) -> Vec<Server> {
        self.servers(&Lineup { servers: pairing.servers, ..SINGLE })
    }

    /// Starts our worker and the peer's, and warms them up.
    pub(super) fn pair(&mut self, pairing: &Pairing, ports: &[u16], load: Load) -> io::Result<[Worker; 2]> {
        let program = self.programs.load_worker(pairing.language, None)?;
        let start = |name| connected(&program, name, ports);
        let mut workers = [start(pairing.driver)?, start(pairing.peer)?];
        self.warm_up_workers(&mut workers, pairing.language, load);
        Ok(workers)
    }

    /// With both concurrent and serial requests.
    pub(super) fn warm_up_workers(&self, workers: &mut [Worker], language: Language, load: Load) {
        self.effort.warm_up(workers, warm_up(language), |worker, turn| {
            run(worker, load.times(CONCURRENT), turn);
            run(worker, load.times(1), turn / 2);
        });
    }

    /// The rounds of each of the two workers.
    pub(super) fn compare(&self, workers: [&mut Worker; 2], load: Load) -> Vec<Vec<Tally>> {
        in_turns(workers.len(), self.effort.times(ROUNDS), |side| {
            run(workers[side], load, self.effort.length(ROUND))
        })
    }
}

#[cfg(test)]
mod tests {
    use std::iter::zip;

    use super::PAIRINGS;
    use crate::limits::is_crossed;
    use crate::results::{Part, Row};

    /// The ratios of release 2.0.0 for locks and for requests, one at a time and concurrently, and which of them fail.
    const RELEASED: [(&str, [f64; 4], [bool; 4]); 7] = [
        ("Python threads vs. redis-py", [0.84, 0.91, 0.63, 0.64], [false; 4]),
        ("Python asyncio vs. redis-py", [1.15, 0.99, 0.84, 0.68], [false; 4]),
        ("Node.js vs. redis-semaphore", [0.83, 0.73, 0.77, 0.73], [false, true, false, true]),
        ("Go vs. redislock", [0.76, 0.79, 0.59, 0.78], [false, true, false, false]),
        ("Rust vs. rslock", [0.62, 0.62, 0.66, 0.49], [true; 4]),
        ("Rust (one thread) vs. rslock", [0.6, 0.45, 0.65, 0.45], [true; 4]),
        ("Rust vs. rslock, on a quorum", [0.84, 0.77, 0.71, 0.65], [false, false, false, true]),
    ];

    #[test]
    fn a_return_to_the_slower_rates_fails() {
        for (title, ratios, expected) in RELEASED {
            let pairing = PAIRINGS.iter().find(|pairing| pairing.title == title).unwrap();
            let rows = zip([pairing.lock, pairing.request].concat(), ratios)
                .map(|(bounds, ratio)| bounds.on(Row::new(title, "/s", ratio, 1.0)));
            let failures: Vec<bool> = rows.map(|row| is_crossed(Part::Cycle, &row)).collect();
            assert_eq!(failures, expected, "{title}");
        }
    }
}
