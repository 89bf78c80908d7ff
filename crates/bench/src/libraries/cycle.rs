//! The whole request cycle without contention: lock, read, write and release. Our libraries read and write through the
//! fence, whereas their peers use plain `GET` and `SET`. `load.rs` describes the workers.

use std::io;
use std::time::Duration;

use lockfence_testkit::{Proxy, Server};

use super::Arena;
use super::lineup::Language::{self, Go, Java, Node, Python, Rust};
use super::lineup::{Lineup, SINGLE};
use super::load::{Load, delaying_proxy, rate, warm_up};
use super::team::Worker;
use crate::results::{Column, Goal, Row};
use crate::rounds::in_turns;

const CONCURRENT: usize = 50;
const ROUNDS: usize = 13;
const ROUND: Duration = Duration::from_millis(200);
/// In each direction, as between availability zones.
const DELAY: Duration = Duration::from_micros(500);

/// One row of the table.
struct Pairing {
    title: &'static str,
    language: Language,
    driver: &'static str,
    peer: &'static str,
    /// If there are several servers, the last stores the data and the others form a quorum.
    servers: usize,
    uses_data: bool,
    least_ratio: f64,
}

impl Pairing {
    const fn new(title: &'static str, language: Language, driver: &'static str, peer: &'static str) -> Self {
        Self { title, language, driver, peer, servers: 1, uses_data: true, least_ratio: 0.8 }
    }

    fn load(&self, requests: usize) -> Load {
        Load { requests, reads: self.uses_data.into(), writes: self.uses_data.into() }
    }
}

const RUST: Pairing = Pairing::new("Rust vs. rslock", Rust, "tokio", "rslock");

const PAIRINGS: [Pairing; 10] = [
    Pairing::new("Python threads vs. redis-py", Python, "threads", "redis-py"),
    Pairing::new("Python asyncio vs. redis-py", Python, "asyncio", "redis-py asyncio"),
    Pairing::new("Node.js vs. redis-semaphore", Node, "ioredis", "redis-semaphore"),
    Pairing::new("Go vs. redislock", Go, "go-redis", "redislock"),
    Pairing::new("Java (Lettuce) vs. Redisson", Java, "lettuce", "redisson"),
    // Redisson's default pool also has 64 connections.
    Pairing::new("Java (Jedis) vs. Redisson", Java, "jedis with a pool of 64", "redisson"),
    RUST,
    Pairing { title: "Rust, lock only", uses_data: false, ..RUST },
    // Advancing the fence on the data server takes a fifth round trip.
    Pairing { title: "Rust, quorum and data server", servers: 4, least_ratio: 0.7, ..RUST },
    Pairing { title: "Rust, quorum, lock only", servers: 4, uses_data: false, ..RUST },
];

impl Arena {
    pub(crate) fn cycle(&mut self) -> io::Result<Vec<Column>> {
        let column = |title| Column { title, rows: Vec::new() };
        let mut serial = column("one at a time".to_owned());
        let mut concurrent = column(format!("{CONCURRENT} at a time"));
        let mut delayed = column(format!("one at a time, {} ms delay", (2 * DELAY).as_millis()));
        for pairing in &PAIRINGS {
            let servers = self.servers(&Lineup { servers: pairing.servers, ..SINGLE });
            let ports: Vec<u16> = servers.iter().map(Server::port).collect();
            let mut workers = self.pair(pairing, &ports)?;
            serial.rows.push(self.compare(pairing, &mut workers, 1));
            concurrent.rows.push(self.compare(pairing, &mut workers, CONCURRENT));

            // Concurrent requests would mostly measure the proxy, which runs four threads per connection.
            let proxies: Vec<Proxy> = servers.iter().map(|server| delaying_proxy(server, DELAY)).collect();
            let ports: Vec<u16> = proxies.iter().map(Proxy::port).collect();
            let mut workers = self.pair(pairing, &ports)?;
            delayed.rows.push(self.compare(pairing, &mut workers, 1));
        }
        Ok(vec![serial, concurrent, delayed])
    }

    /// Starts our worker and the peer's, and warms them up with both concurrent and serial requests.
    fn pair(&mut self, pairing: &Pairing, ports: &[u16]) -> io::Result<[Worker; 2]> {
        let mut start = |name| -> io::Result<Worker> {
            let mut worker = self.warm_worker(pairing.language, name, ports, pairing.load(CONCURRENT))?;
            rate(&mut worker, pairing.load(1), self.effort.length(warm_up(pairing.language) / 2));
            Ok(worker)
        };
        Ok([start(pairing.driver)?, start(pairing.peer)?])
    }

    fn compare(&self, pairing: &Pairing, workers: &mut [Worker; 2], requests: usize) -> Row {
        let rates = in_turns(workers.len(), self.effort.times(ROUNDS), |side| {
            rate(&mut workers[side], pairing.load(requests), self.effort.length(ROUND))
        });
        Row::of_rounds(pairing.title, "/s", &rates[0], &rates[1]).goal(Goal::AtLeast(pairing.least_ratio))
    }
}
