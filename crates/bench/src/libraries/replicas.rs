//! Waiting for distant replicas under Sentinel: whether a few concurrent requests wait together, and how a lock compares
//! with that of Redisson, which also waits for them. `load.rs` describes the workers.

use std::time::Duration;
use std::{io, slice};

use super::Arena;
use super::lineup::Language::{self, Go, Java, Node, Python, Rust};
use super::load::{FarReplicas, LOCK_ONLY, REQUEST, Tally, connected, run};
use super::team::Worker;
use crate::limits::{Bounds, confirmed};
use crate::results::{Column, Part, Row};
use crate::rounds::in_turns;
use crate::server::replicated::await_counted_replicas;

/// Numbers of concurrent requests. The others are compared with the first.
const CROWDS: [usize; 4] = [1, 2, 4, 8];
const CROWD_ROUND_TRIP: Duration = Duration::from_millis(10);
const CROWD_ROUND: Duration = Duration::from_millis(600);
/// The delay takes most of the time, so there is little noise.
const CROWD_ROUNDS: usize = 3;
/// Requests that wait one after another take as many times longer as there are requests.
const CROWD_BOUNDS: Bounds = Bounds::at_most(2.5, 2.8);

const LOCK_ROUND_TRIP: Duration = Duration::from_millis(5);
/// Redisson also waits when it releases.
const LOCK_BOUNDS: Bounds = Bounds::held(1.9);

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
    pub(crate) fn replicas(&mut self) -> io::Result<Vec<Column>> {
        let servers = FarReplicas::start(self.kind, false);
        let _sentinels = servers.start_sentinels();
        await_counted_replicas(&servers.primary);
        let mut redisson = self.warm_worker(Java, "redisson with replicas", &servers)?;

        let crowd = |requests| Column::new(format!("a request among {requests}"));
        let mut columns: Vec<Column> = CROWDS[1..].iter().map(crowd).collect();
        columns.push(Column::new("lock and release vs. Redisson"));
        for (language, driver) in DRIVERS {
            if !self.includes(language) {
                continue;
            }
            let title = format!("{language:?}, {driver}");
            let rows = confirmed(Part::Replicas, || {
                let mut worker = self.warm_worker(language, driver, &servers)?;
                let lock = self.beside_redisson(&title, [&mut worker, &mut redisson], &servers)?;
                Ok([self.in_crowds(&title, &mut worker, &servers), vec![lock]].concat())
            })?;
            Column::extend_each(&mut columns, rows);
        }
        Ok(columns)
    }

    fn warm_worker(&mut self, language: Language, name: &str, servers: &FarReplicas) -> io::Result<Worker> {
        // With a delay, a JIT compiler would see too few requests.
        servers.set_round_trip(Duration::ZERO);
        let program = self.programs.load_worker(language, None)?;
        let mut worker = connected(&program, name, &[servers.primary.port()])?;
        self.warm_up_workers(slice::from_mut(&mut worker), language, REQUEST);
        Ok(worker)
    }

    fn beside_redisson(
        &self,
        title: &str,
        workers: [&mut Worker; 2],
        servers: &FarReplicas,
    ) -> io::Result<Row> {
        servers.set_round_trip(LOCK_ROUND_TRIP);
        let row = Row::of_sides(title, "/s", &self.compare(workers, LOCK_ONLY), Tally::per_second);
        if row.ours.max(row.theirs) * LOCK_ROUND_TRIP.as_secs_f64() > 1.0 {
            return Err(io::Error::other(format!("{title} or Redisson does not wait for the replicas")));
        }
        Ok(LOCK_BOUNDS.on(row))
    }

    /// The time of a request in each crowd, beside that of a request alone.
    fn in_crowds(&self, title: &str, worker: &mut Worker, servers: &FarReplicas) -> Vec<Row> {
        servers.set_round_trip(CROWD_ROUND_TRIP);
        let times = in_turns(CROWDS.len(), self.effort.times(CROWD_ROUNDS), |side| {
            let tally = run(worker, REQUEST.times(CROWDS[side]), self.effort.length(CROWD_ROUND));
            CROWDS[side] as f64 * 1e3 / tally.per_second()
        });
        times[1..]
            .iter()
            .map(|among| CROWD_BOUNDS.on(Row::of_rounds(title, "ms", among, &times[0])))
            .collect()
    }
}
