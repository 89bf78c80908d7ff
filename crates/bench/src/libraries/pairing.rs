//! Each library with the peer that it is compared with when there is no contention.

use std::io;
use std::time::Duration;

use lockfence_testkit::Server;

use super::Arena;
use super::lineup::Language::{self, Go, Java, Node, Python, Rust};
use super::lineup::{Lineup, SINGLE};
use super::load::{Load, Tally, connected, run, warm_up};
use super::team::Worker;
use crate::rounds::in_turns;

pub(super) const CONCURRENT: usize = 50;
pub(super) const ROUNDS: usize = 13;
const ROUND: Duration = Duration::from_millis(200);

/// One row of a table.
#[derive(Clone, Copy)]
pub(super) struct Pairing {
    pub(super) title: &'static str,
    pub(super) language: Language,
    pub(super) driver: &'static str,
    pub(super) peer: &'static str,
    /// If there are several servers, the last stores the data and the others form a quorum.
    pub(super) servers: usize,
}

impl Pairing {
    const fn new(title: &'static str, language: Language, driver: &'static str, peer: &'static str) -> Self {
        Self { title, language, driver, peer, servers: 1 }
    }
}

const RUST: Pairing = Pairing::new("Rust vs. rslock", Rust, "tokio", "rslock");

const PAIRINGS: [Pairing; 8] = [
    Pairing::new("Python threads vs. redis-py", Python, "threads", "redis-py"),
    Pairing::new("Python asyncio vs. redis-py", Python, "asyncio", "redis-py asyncio"),
    Pairing::new("Node.js vs. redis-semaphore", Node, "ioredis", "redis-semaphore"),
    Pairing::new("Go vs. redislock", Go, "go-redis", "redislock"),
    Pairing::new("Java (Lettuce) vs. Redisson", Java, "lettuce", "redisson"),
    // Redisson's default pool also has 64 connections.
    Pairing::new("Java (Jedis) vs. Redisson", Java, "jedis with a pool of 64", "redisson"),
    RUST,
    Pairing { title: "Rust vs. rslock, on a quorum", servers: 4, ..RUST },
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
        self.warm_up_pair(&mut workers, pairing.language, load);
        Ok(workers)
    }

    /// With both concurrent and serial requests.
    pub(super) fn warm_up_pair(&self, workers: &mut [Worker; 2], language: Language, load: Load) {
        self.effort.warm_up(workers, warm_up(language), |worker, turn| {
            run(worker, load.times(CONCURRENT), turn);
            run(worker, load.times(1), turn / 2);
        });
    }

    /// The rounds of each of the two workers.
    pub(super) fn compare(&self, workers: &mut [Worker; 2], load: Load) -> Vec<Vec<Tally>> {
        in_turns(workers.len(), self.effort.times(ROUNDS), |side| {
            run(&mut workers[side], load, self.effort.length(ROUND))
        })
    }
}
