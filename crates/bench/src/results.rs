//! The figures, as they are stored in JSON.

use std::collections::BTreeMap;
use std::error::Error;
use std::fs;
use std::iter::zip;
use std::path::Path;

use clap::ValueEnum;
use serde::{Deserialize, Serialize};

use crate::rounds::{median, median_pair, quartiles};

/// The name of our library in every language. In Java, a hyphen and the driver follow.
pub(crate) const OURS: &str = "lockfence";
/// The one peer that is no lock for Redis.
pub(crate) const ETCD: &str = "etcd";
/// How many workers contend in a race, and for how long each holds the lock in [`Entry::holding`].
pub(crate) const WORKERS: usize = 8;
pub(crate) const HOLD_MS: u32 = 2;
/// The unit of a row that counts round trips.
pub(crate) const ROUND_TRIPS: &str = "round trips";

/// A measurement that can run alone.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, ValueEnum, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Part {
    /// LOCK.ACQUIRE beside SET NX PX
    Acquire,
    /// Fenced writes beside SET and Lua
    Fenced,
    /// A write with lockfence.replica-wait-ms, beside WAIT and etcd
    Confirmed,
    /// Acquire and release with each library, compared with a peer
    Lock,
    /// Many readers, semaphore holders or locks of a group at once, with a network delay
    Batch,
    /// A stream of readers beside busy writers, with each library and with Redisson
    Readers,
    /// Lock, read, write and release with each library, compared with a peer
    Cycle,
    /// The same for Go in the first seconds after New
    Startup,
    /// A few concurrent requests with distant replicas, and a lock beside Redisson's
    Replicas,
    /// Each library with 200 concurrent requests, with lockfence.replica-wait-ms and without
    Load,
    /// Handing a lock to a waiter, beside BLPOP
    Handover,
    /// Other commands, with the module and without
    Others,
    /// The memory of a lock and of a waiter
    Memory,
    /// The libraries and their peers on one server, except Java
    Single,
    /// The same for Java, which takes several minutes to warm up
    Java,
    /// The libraries and their peers on three servers
    Quorum,
    /// Three servers with fsync, beside etcd
    Durable,
    /// The Rust library on three servers and on one, with 1 to 32 workers. Only --check shows it
    Contention,
    /// The libraries beside those of a release, without contention. Only --check shows it
    Released,
    /// The same under contention, with the longest wait and the least share. Only --check shows it
    Fairness,
    /// The same for readers of a free lock. Only --check shows it
    Shared,
    /// The module beside that of a release. Only --check shows it
    Module,
}

impl Part {
    /// The races that the chart, the ratio table and the goals combine.
    pub(crate) const ONE_SERVER: [Self; 2] = [Self::Single, Self::Java];

    pub(crate) fn name(self) -> String {
        format!("{self:?}").to_lowercase()
    }

    pub(crate) fn has_table(self) -> bool {
        !matches!(self, Self::Contention | Self::Released | Self::Fairness | Self::Shared | Self::Module)
    }
}

#[derive(Default, Serialize, Deserialize)]
pub(crate) struct Results(pub(crate) BTreeMap<Part, Measured>);

impl Results {
    pub(crate) fn read(path: &Path) -> Result<Self, Box<dyn Error>> {
        let read = || -> Result<Self, Box<dyn Error>> { Ok(serde_json::from_slice(&fs::read(path)?)?) };
        read().map_err(|error| format!("{}: {error}", path.display()).into())
    }

    pub(crate) fn columns(&self, part: Part) -> &[Column] {
        match self.0.get(&part) {
            Some(Measured { figures: Figures::Columns(columns), .. }) => columns,
            _ => &[],
        }
    }

    pub(crate) fn race(&self, part: Part) -> Option<&Race> {
        match &self.0.get(&part)?.figures {
            Figures::Race(race) => Some(race),
            Figures::Columns(_) => None,
        }
    }

    pub(crate) fn rivalries_on_one_server(&self) -> impl Iterator<Item = Rivalry<'_>> {
        Part::ONE_SERVER.into_iter().filter_map(|part| self.race(part)).flat_map(Race::rivalries)
    }
}

#[derive(Clone, Serialize, Deserialize)]
pub(crate) struct Measured {
    pub(crate) machine: Machine,
    pub(crate) rounds: u16,
    pub(crate) figures: Figures,
}

#[derive(Clone, Serialize, Deserialize)]
pub(crate) struct Machine {
    processor: String,
    cores: usize,
    /// The load average before the part began, which includes earlier parts.
    load: Option<f64>,
}

impl Machine {
    pub(crate) fn this() -> Self {
        let cpu = fs::read_to_string("/proc/cpuinfo").unwrap_or_default();
        let model = cpu.lines().find_map(|line| line.strip_prefix("model name")?.split(": ").nth(1));
        let load = fs::read_to_string("/proc/loadavg").unwrap_or_default();
        Self {
            processor: model.unwrap_or("unknown processor").to_owned(),
            cores: std::thread::available_parallelism().map_or(1, usize::from),
            load: load.split(' ').next().and_then(|load| load.parse().ok()),
        }
    }

    pub(crate) fn title(&self) -> String {
        format!("{}, {} cores", self.processor, self.cores)
    }
}

#[derive(Clone, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Figures {
    Columns(Vec<Column>),
    Race(Race),
}

/// The comparisons under one condition, such as on one kind of server.
#[derive(Clone, Serialize, Deserialize)]
pub(crate) struct Column {
    pub(crate) title: String,
    pub(crate) rows: Vec<Row>,
}

impl Column {
    pub(crate) fn new(title: impl Into<String>) -> Self {
        Self { title: title.into(), rows: Vec::new() }
    }

    /// Adds one row to each of the columns.
    pub(crate) fn extend_each(columns: &mut [Self], rows: Vec<Row>) {
        zip(columns, rows).for_each(|(column, row)| column.rows.push(row));
    }
}

/// One of our figures beside the figure that it is compared with.
#[derive(Clone, Serialize, Deserialize)]
pub(crate) struct Row {
    pub(crate) what: String,
    pub(crate) unit: String,
    pub(crate) ours: f64,
    pub(crate) theirs: f64,
    /// The ratios of half of the rounds lie between these two.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) spread: Option<(f64, f64)>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) goal: Option<Goal>,
    /// For a row whose limit does not follow from its part; see `limits.rs`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) limit: Option<Goal>,
}

/// A bound for the ratio of a row.
#[derive(Clone, Copy, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Goal {
    AtLeast(f64),
    AtMost(f64),
}

impl Goal {
    pub(crate) fn relaxed(self, factor: f64) -> Self {
        match self {
            Self::AtLeast(least) => Self::AtLeast(least / factor),
            Self::AtMost(most) => Self::AtMost(most * factor),
        }
    }
}

impl Row {
    pub(crate) fn new(what: impl Into<String>, unit: &str, ours: f64, theirs: f64) -> Self {
        Self { what: what.into(), unit: unit.to_owned(), ours, theirs, spread: None, goal: None, limit: None }
    }

    /// Of the figures of rounds that were run in turns, the pair with the median ratio.
    pub(crate) fn of_rounds(what: &str, unit: &str, ours: &[f64], theirs: &[f64]) -> Self {
        let pairs = zip(ours.iter().copied(), theirs.iter().copied());
        let (ours, theirs) = median_pair(pairs.clone());
        Self { spread: (pairs.len() > 1).then(|| quartiles(pairs)), ..Self::new(what, unit, ours, theirs) }
    }

    /// The same for one figure of the rounds of two sides, of which ours is the first.
    pub(crate) fn of_sides<T>(what: &str, unit: &str, sides: &[Vec<T>], figure: fn(&T) -> f64) -> Self {
        let [ours, theirs] = [0, 1].map(|side| sides[side].iter().map(figure).collect::<Vec<_>>());
        Self::of_rounds(what, unit, &ours, &theirs)
    }

    pub(crate) fn goal(self, goal: Goal) -> Self {
        Self { goal: Some(goal), ..self }
    }

    pub(crate) fn ratio(&self) -> f64 {
        self.ours / self.theirs
    }

    /// Judges the ratio as the tables show it, with two decimals.
    pub(crate) fn meets(&self, goal: Goal) -> bool {
        let ratio = (self.ratio() * 100.0).round() / 100.0;
        match goal {
            Goal::AtLeast(least) => ratio >= least,
            Goal::AtMost(most) => ratio <= most,
        }
    }
}

/// Libraries that did the same work on the same kind of servers.
#[derive(Clone, Serialize, Deserialize)]
pub(crate) struct Race {
    pub(crate) title: String,
    pub(crate) server: String,
    pub(crate) entries: Vec<Entry>,
}

impl Race {
    /// Each of our entries, with the other locks for Redis in its language.
    pub(crate) fn rivalries(&self) -> impl Iterator<Item = Rivalry<'_>> {
        self.entries.iter().filter(|entry| entry.is_ours()).map(|ours| {
            let is_peer =
                |entry: &&Entry| entry.language == ours.language && !entry.is_ours() && entry.library != ETCD;
            Rivalry { ours, peers: self.entries.iter().filter(is_peer).collect() }
        })
    }
}

pub(crate) struct Rivalry<'race> {
    pub(crate) ours: &'race Entry,
    pub(crate) peers: Vec<&'race Entry>,
}

impl<'race> Rivalry<'race> {
    /// Such as "Go", or "Java, jedis".
    pub(crate) fn title(&self) -> String {
        self.ours.library.replace(OURS, &self.ours.language).replace('-', ", ")
    }

    pub(crate) fn only(&self, library: &str) -> Self {
        Self {
            ours: self.ours,
            peers: self.peers.iter().copied().filter(|peer| peer.library == library).collect(),
        }
    }

    /// Our rate beside that of the fastest peer.
    pub(crate) fn rate(&self, what: &str, series: fn(&Entry) -> &Series) -> Option<Row> {
        let peers = self.peers.iter().map(|peer| series(peer));
        let fastest = peers.max_by(|one, other| one.per_second().total_cmp(&other.per_second()))?;
        Some(Row::of_rounds(what, "/s", &series(self.ours).rates, &fastest.rates))
    }

    /// The peer whose longest wait is the shortest.
    pub(crate) fn fairest(&self) -> Option<&'race Entry> {
        let wait = |peer: &Entry| peer.holding.longest_wait_ms();
        self.peers.iter().copied().min_by(|one, other| wait(one).total_cmp(&wait(other)))
    }

    /// Our longest wait beside that of the fairest peer.
    pub(crate) fn wait(&self, what: &str) -> Option<Row> {
        Some(Row::of_rounds(
            what,
            "ms",
            &self.ours.holding.longest_waits_ms,
            &self.fairest()?.holding.longest_waits_ms,
        ))
    }
}

/// A library with one of its settings.
#[derive(Clone, Serialize, Deserialize)]
pub(crate) struct Entry {
    pub(crate) language: String,
    pub(crate) library: String,
    pub(crate) version: String,
    /// `None` for the default settings.
    pub(crate) tuning: Option<String>,
    pub(crate) alone: Series,
    pub(crate) no_hold: Series,
    pub(crate) holding: Series,
}

impl Entry {
    pub(crate) fn is_ours(&self) -> bool {
        self.library.starts_with(OURS)
    }
}

/// What the workers achieved in a round.
pub(crate) struct Score {
    pub(crate) per_second: f64,
    pub(crate) longest_wait_ms: f64,
    /// The grants of the worker with the fewest, divided by the average.
    pub(crate) least_share: f64,
    /// Commands that the first server ran for each grant. Only for lockfence.
    pub(crate) requests: Option<f64>,
}

/// The scores of several rounds. Figures that are compared with peers are kept for each round, and the others as medians.
#[derive(Clone, Serialize, Deserialize)]
pub(crate) struct Series {
    rates: Vec<f64>,
    longest_waits_ms: Vec<f64>,
    pub(crate) least_share: f64,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) requests: Option<f64>,
}

impl Series {
    pub(crate) fn of(scores: &[Score]) -> Self {
        Self {
            rates: scores.iter().map(|score| score.per_second).collect(),
            longest_waits_ms: scores.iter().map(|score| score.longest_wait_ms).collect(),
            least_share: median(scores.iter().map(|score| score.least_share)),
            requests: scores.iter().map(|score| score.requests).collect::<Option<Vec<_>>>().map(median),
        }
    }

    pub(crate) fn per_second(&self) -> f64 {
        median(self.rates.iter().copied())
    }

    pub(crate) fn longest_wait_ms(&self) -> f64 {
        median(self.longest_waits_ms.iter().copied())
    }
}
