//! What the safe setup costs a busy process: its rate with `lockfence.replica-wait-ms`, and with that setting and fsync,
//! beside its rate with neither.
//!
//! A worker gets the driver's name and the primary's port as arguments. It reads a line for each round:
//! `<lock> <requests> <round ms>`. That many requests run concurrently. Each takes its own lock, writes once and releases
//! the lock, again and again until the round ends. Then the worker prints how often that happened in a second.

use std::io;
use std::time::Duration;

use lockfence_testkit::{Direction, Proxy, Server, ServerKind, cmd};

use super::lineup::Language::{self, Go, Java, Node, Python, Rust};
use super::team::{Worker, await_rest};
use super::{Arena, FEW_ROUNDS};
use crate::results::{Column, Goal, Row};
use crate::rounds::in_turns;
use crate::server::replicated::{REPLICAS, hold_replies};
use crate::server::title;

const REQUESTS: usize = 200;
const ROUND: Duration = Duration::from_millis(800);
/// In each direction. With the proxy's own time, a round trip takes 1.5 to 2 ms.
const DELAY: Duration = Duration::from_micros(750);

const DRIVERS: [(Language, &str); 11] = [
    (Python, "threads"),
    (Python, "asyncio"),
    (Node, "ioredis"),
    (Node, "node-redis"),
    (Rust, "tokio"),
    (Go, "go-redis"),
    (Go, "go-redis with a pool of 64"),
    (Go, "go-redis with a pool of 200"),
    (Java, "lettuce"),
    (Java, "jedis"),
    (Java, "jedis with a pool of 64"),
];

impl Arena {
    pub(crate) fn load(&mut self) -> io::Result<Vec<Column>> {
        let [confirmed, durable, plain] =
            [false, true, false].map(|fsync| FarReplicas::start(self.kind, fsync));
        hold_replies(&confirmed.primary);
        hold_replies(&durable.primary);
        let column = |setup| Column { title: format!("{}, {setup}", title(self.kind)), rows: Vec::new() };
        let (mut alone, mut with_fsync) = (column("the setting"), column("the setting and fsync"));
        for (language, driver) in DRIVERS {
            let rates = self.rates(language, driver, &[&confirmed, &durable, &plain])?;
            let row = |side: usize| {
                Row::of_rounds(&format!("{language:?}, {driver}"), "/s", &rates[side], &rates[2])
            };
            alone.rows.push(row(0).goal(Goal::AtLeast(0.33)));
            with_fsync.rows.push(row(1));
        }
        Ok(vec![alone, with_fsync])
    }

    /// For each side, the rate in each round.
    fn rates(
        &mut self,
        language: Language,
        driver: &str,
        sides: &[&FarReplicas],
    ) -> io::Result<Vec<Vec<f64>>> {
        let program = self.programs.load_worker(language)?;
        let workers = sides.iter().map(|side| Worker::start(&program, driver, &[side.primary.port()]));
        let mut workers = workers.collect::<io::Result<Vec<_>>>()?;
        for worker in &mut workers {
            rate(worker, 1, Duration::from_millis(10)); // connects
            rate(worker, REQUESTS, self.effort.length(warm_up(language)));
        }
        Ok(in_turns(workers.len(), self.effort.times(FEW_ROUNDS), |side| {
            rate(&mut workers[side], REQUESTS, self.effort.length(ROUND))
        }))
    }
}

/// Shorter than a team's, since only one JIT compiler runs at a time.
fn warm_up(language: Language) -> Duration {
    match language {
        Java => Duration::from_secs(8),
        Node => Duration::from_secs(3),
        Python | Rust | Go => Duration::from_millis(500),
    }
}

fn rate(worker: &mut Worker, requests: usize, length: Duration) -> f64 {
    worker.write(&format!("{} {requests} {}", worker.name(), length.as_millis()));
    let rate = worker.read().parse().expect("a rate");
    await_rest(std::slice::from_ref(worker));
    rate
}

struct FarReplicas {
    primary: Server,
    _replicas: Vec<Server>,
    _cable: Proxy,
}

impl FarReplicas {
    fn start(kind: ServerKind, fsync: bool) -> Self {
        let aof = if fsync { "yes" } else { "no" };
        let start = || Server::builder(kind).arg("appendonly", aof).arg("appendfsync", "always").start();
        let primary = start();
        let cable = Proxy::to(&primary);
        cable.delay(Direction::ToServer, DELAY);
        cable.delay(Direction::ToClient, DELAY);
        let replicas: Vec<Server> = (0..REPLICAS).map(|_| start()).collect();
        for replica in &replicas {
            cmd!(replica.connect(), "REPLICAOF", "127.0.0.1", cable.port()).ok();
        }
        replicas.iter().for_each(|replica| replica.wait_in_sync(&primary));
        Self { primary, _replicas: replicas, _cable: cable }
    }
}
