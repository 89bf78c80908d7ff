//! Our libraries compared with those of an earlier commit. Both sides use today's workers and today's module.

use std::io;
use std::time::Duration;

use lockfence_testkit::Server;

use super::lineup::Language::{Go, Node, Python, Rust};
use super::lineup::{Library, Lineup, ON_JEDIS, ON_LETTUCE, SINGLE, Setting, ours};
use super::load::{LOCK_ONLY, REQUEST, Tally, connected, warm_up};
use super::pairing::{CONCURRENT, Pairing};
use super::team::{Team, Workload};
use super::{Arena, FEW_ROUNDS, HOLDING, NO_HOLD};
use crate::limits::confirmed;
use crate::results::{Column, Part, Row, Score, WORKERS};
use crate::rounds::in_turns;

/// Each library, with a number of servers.
const CONTENDERS: [(Library, usize); 9] = [
    (ours(Python), 1),
    (ours(Python), 3),
    (ours(Node), 1),
    (ours(Node), 3),
    (ours(Rust), 1),
    (ours(Rust), 3),
    (ours(Go), 1),
    (ON_LETTUCE, 1),
    (ON_JEDIS, 1),
];

/// This rate is the noisiest, so it gets more and shorter rounds.
const BRIEF: Workload = Workload { length: Duration::from_millis(150), ..NO_HOLD };
const BRIEF_ROUNDS: usize = 13;

impl Arena {
    /// Throughput without contention.
    pub(crate) fn released(&mut self, commit: &str) -> io::Result<Vec<Column>> {
        let pairings = self.pairings();
        let column = |pairing: Pairing| {
            let title = format!("{:?}, {}, {}", pairing.language, pairing.driver, place(pairing.servers));
            Ok(Column { title, rows: confirmed(Part::Released, || self.uncontended(&pairing, commit))? })
        };
        pairings.into_iter().map(column).collect()
    }

    fn uncontended(&mut self, pairing: &Pairing, commit: &str) -> io::Result<Vec<Row>> {
        let servers = self.servers_of(pairing);
        let ports: Vec<u16> = servers.iter().map(Server::port).collect();
        let mut start = |commit| {
            let program = self.programs.load_worker(pairing.language, commit)?;
            connected(&program, pairing.driver, &ports)
        };
        let mut workers = [start(None)?, start(Some(commit))?];
        self.warm_up_workers(&mut workers, pairing.language, REQUEST);
        let mut row = |what: &str, load| {
            let rounds = self.compare(workers.each_mut(), load);
            Row::of_sides(&format!("{what}, to {commit}"), "/s", &rounds, Tally::per_second)
        };
        Ok(vec![row("acquire and release", LOCK_ONLY), row("concurrent requests", REQUEST.times(CONCURRENT))])
    }

    /// Waits, shares and throughput under contention.
    pub(crate) fn fairness(&mut self, commit: &str) -> io::Result<Vec<Column>> {
        let mut columns = Vec::new();
        for (library, servers) in &CONTENDERS {
            if self.includes(library.language) {
                let title = format!("{:?}, {}, {}", library.language, library.name, place(*servers));
                let rows = confirmed(Part::Fairness, || self.contended(library, *servers, commit))?;
                columns.push(Column { title, rows });
            }
        }
        Ok(columns)
    }

    fn contended(&mut self, library: &Library, servers: usize, commit: &str) -> io::Result<Vec<Row>> {
        let servers = self.servers(&Lineup { servers, ..SINGLE });
        let ports: Vec<u16> = servers.iter().map(Server::port).collect();
        let mut start = |commit| {
            let program = self.programs.worker_at(library.language, commit)?;
            Team::start(&program, library.name, &ports, WORKERS)
        };
        let mut teams = [start(None)?, start(Some(commit))?];
        // Both sides run nearly the same code, so a short warm-up favours neither.
        self.effort.warm_up(&mut teams, warm_up(library.language), |team, turn| {
            team.warm_up(turn, Setting::Default);
        });
        let mut run = |workload, rounds| {
            in_turns(teams.len(), self.effort.times(rounds), |side| {
                // All servers count, because the one with the lock's queue gets more requests than the others.
                teams[side].round(self.scaled(workload), Setting::Default, &servers)
            })
        };
        let (no_hold, holding) = (run(BRIEF, BRIEF_ROUNDS), run(HOLDING, FEW_ROUNDS));
        let row = |what: &str, unit, rounds: &[Vec<Score>], figure: fn(&Score) -> f64| {
            Row::of_sides(&format!("{what}, to {commit}"), unit, rounds, figure)
        };
        Ok(vec![
            row("longest wait", "ms", &holding, |score| score.longest_wait_ms),
            row("least share", "%", &holding, |score| score.least_share * 100.0),
            row("requests for a lock", "", &holding, |score| score.requests.expect("a watched server")),
            row("rate while holding", "/s", &holding, |score| score.per_second),
            row("rate with no hold", "/s", &no_hold, |score| score.per_second),
        ])
    }
}

fn place(servers: usize) -> &'static str {
    if servers > 1 { "quorum" } else { "one server" }
}
