//! What `lockfence.replica-wait-ms` costs a busy process: its rate with the setting on, beside that with it off.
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

const DRIVERS: [(Language, &str); 8] = [
    (Python, "threads"),
    (Python, "asyncio"),
    (Node, "ioredis"),
    (Node, "node-redis"),
    (Rust, "tokio"),
    (Go, "go-redis"),
    (Java, "lettuce"),
    (Java, "jedis"),
];

impl Arena {
    pub(crate) fn load(&mut self) -> io::Result<Vec<Column>> {
        let sides = [FarReplicas::start(self.kind), FarReplicas::start(self.kind)];
        hold_replies(&sides[0].primary);
        let rows = DRIVERS.iter().map(|&(language, driver)| self.on_and_off(language, driver, &sides));
        let rows = rows.collect::<io::Result<_>>()?;
        Ok(vec![Column { title: title(self.kind), rows }])
    }

    fn on_and_off(&mut self, language: Language, driver: &str, sides: &[FarReplicas; 2]) -> io::Result<Row> {
        let program = self.programs.load_worker(language)?;
        let start = |side: &FarReplicas| Worker::start(&program, driver, &[side.primary.port()]);
        let mut workers = [start(&sides[0])?, start(&sides[1])?];
        for worker in &mut workers {
            rate(worker, 1, Duration::from_millis(10)); // connects
            rate(worker, REQUESTS, self.effort.length(warm_up(language)));
        }
        let rates = in_turns(workers.len(), self.effort.times(FEW_ROUNDS), |side| {
            rate(&mut workers[side], REQUESTS, self.effort.length(ROUND))
        });
        let row = Row::of_rounds(&format!("{language:?}, {driver}"), "/s", &rates[0], &rates[1]);
        Ok(row.goal(Goal::AtLeast(0.33)))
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
    fn start(kind: ServerKind) -> Self {
        let primary = Server::builder(kind).start();
        let cable = Proxy::to(&primary);
        cable.delay(Direction::ToServer, DELAY);
        cable.delay(Direction::ToClient, DELAY);
        let replicas: Vec<Server> = (0..REPLICAS).map(|_| Server::builder(kind).start()).collect();
        for replica in &replicas {
            cmd!(replica.connect(), "REPLICAOF", "127.0.0.1", cable.port()).ok();
        }
        replicas.iter().for_each(|replica| replica.wait_in_sync(&primary));
        Self { primary, _replicas: replicas, _cable: cable }
    }
}
