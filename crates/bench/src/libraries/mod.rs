//! Processes that contend for one lock. Every library gets the same warm-up, work and number of rounds.

mod batch;
mod confirmed;
mod cycle;
mod etcd;
pub(crate) mod lineup;
mod load;
mod lock;
mod pairing;
mod programs;
mod readers;
mod released;
mod replicas;
mod startup;
mod team;

use std::io;
use std::path::{Path, PathBuf};
use std::time::Duration;

use lockfence_testkit::{Server, ServerKind};

use self::etcd::Etcd;
use self::lineup::{ETCD, Language, Library, Lineup, QUORUM, Setting, ours};
use self::programs::Programs;
use self::team::{Team, Workload};
use crate::results::{Column, Entry, Goal, HOLD_MS, OURS, Race, Row, Series, WORKERS};
use crate::rounds::{Effort, in_turns, median};
use crate::server;

const ALONE: Workload = Workload { workers: 1, hold_ms: 0, length: Duration::from_millis(50) };
const NO_HOLD: Workload = Workload { workers: WORKERS, hold_ms: 0, length: Duration::from_millis(500) };
const HOLDING: Workload = Workload { workers: WORKERS, hold_ms: HOLD_MS, length: Duration::from_secs(1) };

/// Rounds of the short workloads, and of the long ones.
const MANY_ROUNDS: usize = 36;
const FEW_ROUNDS: usize = 5;

pub(crate) struct Arena {
    kind: ServerKind,
    effort: Effort,
    programs: Programs,
    /// If there are any, the other languages are left out.
    languages: Vec<Language>,
}

impl Arena {
    pub(crate) fn new(kind: ServerKind, effort: Effort, folder: &Path, languages: &[Language]) -> Self {
        Self { kind, effort, programs: Programs::new(folder), languages: languages.to_vec() }
    }

    pub(crate) fn module_at(&mut self, commit: &str) -> io::Result<PathBuf> {
        self.programs.module_at(commit)
    }

    fn includes(&self, language: Language) -> bool {
        self.languages.is_empty() || self.languages.contains(&language)
    }

    pub(crate) fn race(&mut self, lineup: &Lineup) -> io::Result<Race> {
        let mut entries = Vec::new();
        for libraries in lineup.heats {
            if self.includes(libraries[0].language) {
                entries.extend(self.heat(lineup, libraries)?);
            }
        }
        Ok(Race { title: lineup.title.to_owned(), server: server::title(self.kind), entries })
    }

    fn heat(&mut self, lineup: &Lineup, libraries: &[Library]) -> io::Result<Vec<Entry>> {
        let servers = self.servers(lineup);
        let mut etcd = None;
        let mut teams = Vec::new();
        let mut entrants = Vec::new();
        for (index, library) in libraries.iter().enumerate() {
            let program = self.programs.worker(library)?;
            let ports = match *library {
                ETCD => etcd.insert(Etcd::start(&self.programs.etcd()?, lineup)?).ports(),
                _ => servers.iter().map(Server::port).collect(),
            };
            teams.push(Team::start(&program, library.name, &ports, WORKERS)?);
            entrants.extend(library.settings().map(|setting| (index, setting)));
        }
        self.effort.warm_up(&mut entrants, libraries[0].language.warm_up(), |&mut (index, setting), turn| {
            // A team's settings share its time.
            teams[index].warm_up(turn / libraries[index].settings().count() as u32, setting);
        });

        let run = |teams: &mut [Team], workload, rounds| {
            in_turns(entrants.len(), self.effort.times(rounds), |side| {
                let (index, setting) = entrants[side];
                let is_watched = libraries[index].name.starts_with(OURS);
                let watched = servers.get(..1).filter(|_| is_watched).unwrap_or_default();
                teams[index].round(self.scaled(workload), setting, watched)
            })
        };
        let no_hold = run(&mut teams, NO_HOLD, FEW_ROUNDS);
        let holding = run(&mut teams, HOLDING, FEW_ROUNDS);
        let alone = run(&mut teams, ALONE, MANY_ROUNDS);

        let waits = holding.iter().map(|rounds| median(rounds.iter().map(|score| score.longest_wait_ms)));
        let shown = shown(&entrants, &waits.collect::<Vec<_>>());
        let entries = shown.into_iter().map(|(side, (index, setting))| Entry {
            language: format!("{:?}", libraries[index].language),
            library: libraries[index].name.to_owned(),
            version: teams[index].version.clone(),
            tuning: setting.tuning(),
            alone: Series::of(&alone[side]),
            no_hold: Series::of(&no_hold[side]),
            holding: Series::of(&holding[side]),
        });
        Ok(entries.collect())
    }

    /// The Rust library on three servers, beside itself on one.
    pub(crate) fn contention(&mut self) -> io::Result<Vec<Column>> {
        const MOST_WORKERS: usize = 32;
        let library = ours(Language::Rust);
        let program = self.programs.worker(&library)?;
        let servers = self.servers(&QUORUM);
        let ports: Vec<u16> = servers.iter().map(Server::port).collect();
        let start = |ports| Team::start(&program, library.name, ports, MOST_WORKERS);
        let mut teams = [start(&ports)?, start(&ports[..1])?];
        self.effort.warm_up(&mut teams, library.language.warm_up(), |team, turn| {
            team.warm_up(turn, Setting::Default);
        });
        let column = |workers| {
            let row = self.duel("compared with one server", &mut teams, workers, self.effort.rounds());
            let row = if workers > 1 { row.goal(Goal::AtLeast(0.3)) } else { row };
            Column { title: format!("{workers} contending"), rows: vec![row] }
        };
        Ok([1, 2, WORKERS, MOST_WORKERS].map(column).into())
    }

    /// The rate of the first team beside that of the second, with workers that release at once.
    fn duel(&self, what: &str, teams: &mut [Team; 2], workers: usize, rounds: usize) -> Row {
        const LENGTH: Duration = Duration::from_millis(150);
        let workload = self.scaled(Workload { workers, hold_ms: 0, length: LENGTH });
        let rates = in_turns(teams.len(), rounds, |side| {
            teams[side].round(workload, Setting::Default, &[]).per_second
        });
        Row::of_rounds(what, "/s", &rates[0], &rates[1])
    }

    fn servers(&self, lineup: &Lineup) -> Vec<Server> {
        let aof = if lineup.fsync { "yes" } else { "no" };
        let start =
            |_| Server::builder(self.kind).arg("appendonly", aof).arg("appendfsync", "always").start();
        (0..lineup.servers).map(start).collect()
    }

    fn scaled(&self, workload: Workload) -> Workload {
        Workload { length: self.effort.length(workload.length), ..workload }
    }
}

/// A library's index in its heat, and one of its settings.
type Entrant = (usize, Setting);

/// The entrants that the table shows, with their positions: each library's default, and its tuning with the shortest wait.
fn shown(entrants: &[Entrant], waits: &[f64]) -> Vec<(usize, Entrant)> {
    let fairest_tuning = |library: usize| {
        let is_tuning = |&side: &usize| entrants[side].0 == library && entrants[side].1 != Setting::Default;
        (0..entrants.len()).filter(is_tuning).min_by(|&one, &other| waits[one].total_cmp(&waits[other]))
    };
    let is_shown = |&(side, (library, setting)): &(usize, Entrant)| {
        setting == Setting::Default || fairest_tuning(library) == Some(side)
    };
    entrants.iter().copied().enumerate().filter(is_shown).collect()
}

#[cfg(test)]
mod tests {
    use super::Setting::{Default, RetryMs};
    use super::shown;

    #[test]
    fn a_peer_is_shown_with_its_default_and_its_fairest_retry_interval() {
        let entrants =
            [(0, Default), (1, Default), (1, RetryMs(1)), (1, RetryMs(4)), (2, Default), (2, RetryMs(1))];
        let waits = [20.0, 100.0, 394.0, 218.0, 1000.0, 1000.0];
        let sides: Vec<usize> = shown(&entrants, &waits).into_iter().map(|(side, _)| side).collect();
        assert_eq!(sides, [0, 1, 3, 4, 5]);
    }
}
