//! Readers beside busy writers, and readers of a free lock. `batch.rs` describes the readers' workers, and `team.rs` the
//! writers'.

use std::io;
use std::time::Duration;

use lockfence_testkit::{Proxy, Server};

use super::batch::{DELAY, HOLDERS, Kind, Runner};
use super::lineup::Language::{self, Go, Java, Node, Python, Rust};
use super::lineup::{ON_JEDIS, ON_LETTUCE, Setting};
use super::load::{set_delay, warm_up};
use super::pairing::ROUNDS;
use super::team::{Team, Worker, Workload};
use super::{Arena, FEW_ROUNDS};
use crate::limits::confirmed;
use crate::results::{Column, Goal, OURS, Part, Row, Score};
use crate::rounds::in_turns;

/// Readers arrive for as long as this round lasts.
const WRITERS: Workload = Workload { workers: 2, hold_ms: 100, length: Duration::from_secs(8) };
const READER_GAP_MS: u128 = 25;
const READER_HOLD_MS: u32 = 5;
const READER_WAIT: Duration = Duration::from_secs(3);
/// Connects and loads the code that waits. Holds take most of the time, so the JIT compilers hardly matter.
const WARM_UP: Duration = Duration::from_secs(1);
/// A library that admits one reader for each round of writers reaches about a sixth.
const LEAST_SHARE: f64 = 0.95;

struct Entrant {
    title: &'static str,
    language: Language,
    /// The names that the two kinds of workers get.
    reader: &'static str,
    writer: &'static str,
    setting: Setting,
}

const fn ours(title: &'static str, language: Language, reader: &'static str) -> Entrant {
    Entrant { title, language, reader, writer: OURS, setting: Setting::Default }
}

const LIBRARIES: [Entrant; 7] = [
    ours("Python threads", Python, "threads"),
    ours("Python asyncio", Python, "asyncio"),
    ours("Node.js", Node, "ioredis"),
    ours("Go", Go, "go-redis"),
    Entrant { writer: ON_LETTUCE.name, ..ours("Java (Lettuce)", Java, "lettuce") },
    Entrant { writer: ON_JEDIS.name, ..ours("Java (Jedis)", Java, "jedis with a pool of 64") },
    ours("Rust", Rust, "tokio"),
];

const REDISSON: Entrant = Entrant {
    title: "Redisson",
    language: Java,
    reader: "redisson",
    writer: "redisson-write",
    setting: Setting::FixedLease,
};

struct Outcome {
    /// Of the readers, between 0 and 1.
    admitted: f64,
    longest_wait_ms: f64,
    writers: Score,
}

impl Arena {
    pub(crate) fn readers(&mut self) -> io::Result<Vec<Column>> {
        let mut columns =
            ["readers admitted", "readers' longest wait", "writers' rate", "writers' longest wait"]
                .map(Column::new);
        for entrant in LIBRARIES.iter().chain([&REDISSON]) {
            if self.includes(entrant.language) {
                let outcome = self.beside_writers(entrant)?;
                for (column, row) in columns.iter_mut().zip(rows(entrant, &outcome)) {
                    column.rows.push(row);
                }
            }
        }
        Ok(columns.into())
    }

    fn beside_writers(&mut self, entrant: &Entrant) -> io::Result<Outcome> {
        let server = Server::start(self.kind);
        let ports = [server.port()];
        let program = self.programs.worker_at(entrant.language, None)?;
        let mut writers = Team::start(&program, entrant.writer, &ports, WRITERS.workers)?;
        let program = self.programs.batch_worker(entrant.language, None)?;
        let mut readers = Worker::start(&program, entrant.reader, &ports)?;

        let mut round = |length, overtime| {
            let workload = self.scaled(Workload { length, ..WRITERS });
            let overtime = self.scaled(Workload { length: overtime, ..WRITERS });
            let (lock, count) = (writers.new_lock(), workload.length.as_millis() / READER_GAP_MS);
            writers.begin(&lock, workload, entrant.setting);
            writers.begin(&lock, overtime, entrant.setting);
            let wait_ms = READER_WAIT.as_millis();
            readers.write(&format!("{lock} stream {count} {READER_GAP_MS} {READER_HOLD_MS} {wait_ms}"));
            let (admitted, longest_wait) = readers.read_pair();
            let score = writers.score(workload);
            writers.score(overtime);
            Outcome { admitted: admitted / count as f64, longest_wait_ms: longest_wait * 1e3, writers: score }
        };
        round(WARM_UP, Duration::ZERO);
        // The writers go on while any reader may wait, so that none gets in merely because they stop.
        Ok(round(WRITERS.length, READER_WAIT))
    }

    /// Readers of a free lock, compared with the libraries of an earlier commit.
    pub(crate) fn shared(&mut self, commit: &str) -> io::Result<Vec<Column>> {
        let mut columns = Vec::new();
        for entrant in &LIBRARIES {
            if self.includes(entrant.language) {
                let rows = confirmed(Part::Shared, || self.without_writers(entrant, commit))?;
                columns.push(Column { title: entrant.title.to_owned(), rows });
            }
        }
        Ok(columns)
    }

    fn without_writers(&mut self, entrant: &Entrant, commit: &str) -> io::Result<Vec<Row>> {
        let server = Server::start(self.kind);
        let proxy = Proxy::to(&server);
        let mut near = self.runners(entrant, commit, server.port())?;
        let mut far = self.runners(entrant, commit, proxy.port())?;
        set_delay(&proxy, DELAY);
        let row = |what: &str, runners: &mut [Runner; 2], count, rounds| {
            let rates = in_turns(runners.len(), self.effort.times(rounds), |side| {
                runners[side].readers_per_second(count)
            });
            Row::of_rounds(&format!("{what}, to {commit}"), "/s", &rates[0], &rates[1])
        };
        Ok(vec![
            row("one reader", &mut near, 1, ROUNDS),
            row(&format!("{HOLDERS} readers"), &mut near, HOLDERS, ROUNDS),
            row(&format!("{HOLDERS} readers with a delay"), &mut far, HOLDERS, FEW_ROUNDS),
        ])
    }

    /// Warm workers with the library of this checkout, and with that of `commit`.
    fn runners(&mut self, entrant: &Entrant, commit: &str, port: u16) -> io::Result<[Runner; 2]> {
        let mut start = |commit| {
            let program = self.programs.batch_worker(entrant.language, commit)?;
            Runner::start(&program, entrant.reader, port)
        };
        let mut runners = [start(None)?, start(Some(commit))?];
        self.effort.warm_up(&mut runners, warm_up(entrant.language) / 2, |runner, turn| {
            runner.warm_up(&[Kind::Readers], turn);
        });
        Ok(runners)
    }
}

/// The baselines are all readers, their wait limit, the rate of a lock that is always held, and one writer's hold.
fn rows(entrant: &Entrant, outcome: &Outcome) -> [Row; 4] {
    let is_ours = entrant.writer.starts_with(OURS);
    let title = if is_ours { format!("**{}**", entrant.title) } else { entrant.title.to_owned() };
    let hold_ms = f64::from(WRITERS.hold_ms);
    // Rounded down, so that 100 % means every reader.
    let share = Row::new(&title, "%", (outcome.admitted * 100.0).floor(), 100.0);
    let bound = |share| is_ours.then_some(Goal::AtLeast(share));
    [
        Row { goal: bound(1.0), limit: bound(LEAST_SHARE), ..share },
        Row::new(&title, "ms", outcome.longest_wait_ms, READER_WAIT.as_millis() as f64),
        Row::new(&title, "/s", outcome.writers.per_second, 1e3 / hold_ms),
        Row::new(&title, "ms", outcome.writers.longest_wait_ms, hold_ms),
    ]
}

#[cfg(test)]
mod tests {
    use super::{Entrant, LIBRARIES, Outcome, REDISSON, rows};
    use crate::limits::is_crossed;
    use crate::results::{Part, Score};

    /// The share that the table shows, and whether it fails the check.
    fn judge(entrant: &Entrant, admitted: f64) -> (f64, bool) {
        let writers = Score { per_second: 9.0, longest_wait_ms: 110.0, least_share: 1.0, requests: None };
        let outcome = Outcome { admitted: admitted / 320.0, longest_wait_ms: 3000.0, writers };
        let [share, ..] = rows(entrant, &outcome);
        (share.ours, is_crossed(Part::Readers, &share))
    }

    #[test]
    fn starved_readers_fail_the_check_unless_they_are_the_peers() {
        for library in &LIBRARIES {
            let judged = [320.0, 319.0, 55.0].map(|admitted| judge(library, admitted));
            assert_eq!(judged, [(100.0, false), (99.0, false), (17.0, true)], "{}", library.title);
        }
        assert_eq!(judge(&REDISSON, 55.0), (17.0, false));
    }
}
