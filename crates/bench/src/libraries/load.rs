//! What replicas cost a busy process: its rate under Sentinel with stock settings, and in the safe setup, beside its rate on
//! a stock primary that has no sentinels and therefore does not wait.
//!
//! A worker's arguments are the name of a driver or a peer, and the server's port. It reads a line for each round:
//! `<lock> <requests> <round ms> <reads> <writes>`. That many requests run concurrently. Each repeats one cycle until the
//! round ends: it acquires its own lock, reads and writes one key, and releases the lock. The worker then prints the
//! number of cycles, and the seconds that they took. The parts without contention use the same workers.

use std::path::PathBuf;
use std::time::Duration;
use std::{array, io};

use lockfence_testkit::{Direction, Proxy, Sentinel, Server, ServerKind, cmd};

use super::lineup::Language::{self, Go, Java, Node, Python, Rust};
use super::team::{Worker, await_rest};
use super::{Arena, FEW_ROUNDS};
use crate::limits::{Bounds, confirmed};
use crate::results::{Column, Goal, Part, Row};
use crate::rounds::in_turns;
use crate::server::replicated::{REPLICAS, await_counted_replicas, hold_replies};
use crate::server::title;

pub(super) const LOCK_ONLY: Load = Load { requests: 1, reads: 0, writes: 0 };
pub(super) const REQUEST: Load = Load { requests: 1, reads: 1, writes: 1 };
const BUSY: Load = Load { requests: 200, reads: 0, writes: 1 };
const ROUND: Duration = Duration::from_millis(800);
/// In each direction. With the proxy's own time, a round trip takes 1.5 to 2 ms.
const DELAY: Duration = Duration::from_micros(750);
/// With Jedis's default pool, which must not limit the library's own connections.
const JEDIS_GOAL: f64 = 0.4;
/// In the safe setup, with the default pool of go-redis.
const GO_BOUNDS: Bounds = Bounds::at_least(0.4, 0.2);

const DRIVERS: [(Language, &str); 11] = [
    (Python, "threads"),
    (Python, "asyncio"),
    (Node, "ioredis"),
    (Node, "node-redis"),
    (Rust, "tokio with one worker"),
    (Go, "go-redis"),
    (Go, "go-redis with a pool of 64"),
    (Go, "go-redis with a pool of 200"),
    (Java, "lettuce"),
    (Java, "jedis"),
    (Java, "jedis with a pool of 64"),
];

#[derive(Clone, Copy)]
pub(super) struct Load {
    requests: usize,
    reads: usize,
    writes: usize,
}

impl Load {
    /// The same work in that many concurrent requests.
    pub(super) fn times(self, requests: usize) -> Self {
        Self { requests, ..self }
    }
}

/// What a worker did in one round.
pub(super) struct Tally {
    pub(super) cycles: f64,
    seconds: f64,
    cpu_ns: u64,
}

impl Tally {
    pub(super) fn per_second(&self) -> f64 {
        self.cycles / self.seconds
    }

    pub(super) fn cpu_us_per_cycle(&self) -> f64 {
        self.cpu_ns as f64 / 1e3 / self.cycles
    }
}

impl Arena {
    pub(crate) fn load(&mut self) -> io::Result<Vec<Column>> {
        let [watched, safe, plain] = [false, true, false].map(|fsync| FarReplicas::start(self.kind, fsync));
        let _sentinels = watched.start_sentinels();
        await_counted_replicas(&watched.primary);
        hold_replies(&safe.primary);
        let column = |setup| Column::new(format!("{}, {setup}", title(self.kind)));
        let mut columns = ["stock Sentinel", "the safe setup"].map(column);
        for (language, driver) in DRIVERS {
            if !self.includes(language) {
                continue;
            }
            let rows = confirmed(Part::Load, || {
                let rates = self.rates(language, driver, &[&watched, &safe, &plain])?;
                let row = |side: usize| {
                    Row::of_rounds(&format!("{language:?}, {driver}"), "/s", &rates[side], &rates[2])
                };
                let least = if driver == "jedis" { JEDIS_GOAL } else { 0.33 };
                let with_fsync = if driver == "go-redis" { GO_BOUNDS.on(row(1)) } else { row(1) };
                Ok(vec![row(0).goal(Goal::AtLeast(least)), with_fsync])
            })?;
            Column::extend_each(&mut columns, rows);
        }
        Ok(columns.into())
    }

    /// For each side, the rate in each round.
    fn rates(
        &mut self,
        language: Language,
        driver: &str,
        sides: &[&FarReplicas],
    ) -> io::Result<Vec<Vec<f64>>> {
        let program = self.programs.load_worker(language, None)?;
        let workers = sides.iter().map(|side| connected(&program, driver, &[side.primary.port()]));
        let mut workers = workers.collect::<io::Result<Vec<_>>>()?;
        self.effort.warm_up(&mut workers, warm_up(language), |worker, turn| {
            run(worker, BUSY, turn);
        });
        Ok(in_turns(workers.len(), self.effort.times(FEW_ROUNDS), |side| {
            run(&mut workers[side], BUSY, self.effort.length(ROUND)).per_second()
        }))
    }
}

pub(super) fn connected(program: &[PathBuf], driver: &str, ports: &[u16]) -> io::Result<Worker> {
    let mut worker = Worker::start(program, driver, ports)?;
    run(&mut worker, LOCK_ONLY, Duration::from_millis(10));
    Ok(worker)
}

/// Shorter than a team's, since only one JIT compiler runs at a time.
pub(super) fn warm_up(language: Language) -> Duration {
    match language {
        Java => Duration::from_secs(8),
        Node => Duration::from_secs(3),
        Python | Rust | Go => Duration::from_millis(500),
    }
}

pub(super) fn run(worker: &mut Worker, load: Load, length: Duration) -> Tally {
    let Load { requests, reads, writes } = load;
    let meter = worker.meter();
    worker.write(&format!("{} {requests} {} {reads} {writes}", worker.name(), length.as_millis()));
    let (cycles, seconds) = worker.read_pair();
    // Work that a library leaves to the background counts, too.
    await_rest(std::slice::from_ref(worker));
    Tally { cycles, seconds, cpu_ns: meter.ns() }
}

pub(super) fn delaying_proxy(server: &Server, each_way: Duration) -> Proxy {
    let proxy = Proxy::to(server);
    set_delay(&proxy, each_way);
    proxy
}

pub(super) fn set_delay(proxy: &Proxy, each_way: Duration) {
    proxy.delay(Direction::ToServer, each_way);
    proxy.delay(Direction::ToClient, each_way);
}

pub(super) struct FarReplicas {
    pub(super) primary: Server,
    _replicas: Vec<Server>,
    cable: Proxy,
}

impl FarReplicas {
    pub(super) fn start(kind: ServerKind, fsync: bool) -> Self {
        let aof = if fsync { "yes" } else { "no" };
        let start = || Server::builder(kind).arg("appendonly", aof).arg("appendfsync", "always").start();
        let primary = start();
        let cable = delaying_proxy(&primary, DELAY);
        let replicas: Vec<Server> = (0..REPLICAS).map(|_| start()).collect();
        for replica in &replicas {
            cmd!(replica.connect(), "REPLICAOF", "127.0.0.1", cable.port()).ok();
        }
        replicas.iter().for_each(|replica| replica.wait_in_sync(&primary));
        Self { primary, _replicas: replicas, cable }
    }

    /// Between the primary and its replicas, without the proxy's own time.
    pub(super) fn set_round_trip(&self, round_trip: Duration) {
        set_delay(&self.cable, round_trip / 2);
    }

    /// They reach the primary at the address that the replicas use, or they would reconfigure the replicas.
    pub(super) fn start_sentinels(&self) -> [Sentinel; 3] {
        const STOCK_DOWN_AFTER_MS: u64 = 30_000;
        let sentinel = || Sentinel::of(&self.primary).through(&self.cable).quorum(2);
        array::from_fn(|_| sentinel().down_after_ms(STOCK_DOWN_AFTER_MS).start())
    }
}
