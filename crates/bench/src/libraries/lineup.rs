//! Which libraries race, with which settings, on which servers.

use std::iter;
use std::time::Duration;

use Language::{Go, Java, Node, Python, Rust};
use clap::ValueEnum;

use crate::results::{self, OURS};

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(crate) enum Language {
    Python,
    Node,
    Rust,
    Go,
    Java,
}

impl Language {
    /// How long each stage of a team's warm-up lasts. Eight JIT compilers share the processors with their workers, and
    /// Node's rate under contention triples in its first ten seconds.
    pub(crate) fn warm_up(self) -> Duration {
        match self {
            Java => Duration::from_secs(30),
            Node => Duration::from_secs(10),
            Python | Rust | Go => Duration::from_millis(600),
        }
    }
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Setting {
    Default,
    RetryMs(u32),
    /// See `watchFromNow` in etcd's worker.
    WatchFromNow,
    /// Redisson without its watchdog and its check of replicas.
    FixedLease,
}

impl Setting {
    /// As the workers read it.
    pub(crate) fn word(self) -> String {
        match self {
            Self::Default => "default".to_owned(),
            Self::RetryMs(ms) => ms.to_string(),
            Self::WatchFromNow => "watch".to_owned(),
            Self::FixedLease => "tuned".to_owned(),
        }
    }

    /// As the report shows it.
    pub(crate) fn tuning(self) -> Option<String> {
        match self {
            Self::Default => None,
            Self::RetryMs(ms) => Some(format!("retry {ms} ms")),
            Self::WatchFromNow => Some("changed watch".to_owned()),
            Self::FixedLease => Some("fixed lease".to_owned()),
        }
    }
}

#[derive(PartialEq, Eq)]
pub(crate) struct Library {
    pub(crate) language: Language,
    pub(crate) name: &'static str,
    /// All of these race beside the default, and the table shows the one with the shortest wait.
    tunings: &'static [Setting],
}

impl Library {
    pub(crate) fn settings(&self) -> impl Iterator<Item = Setting> {
        iter::once(Setting::Default).chain(self.tunings.iter().copied())
    }
}

const RETRIES: &[Setting] = &[Setting::RetryMs(1), Setting::RetryMs(4), Setting::RetryMs(16)];

const REDIS_PY: Library = Library { language: Python, name: "redis-py", tunings: RETRIES };
const PYTHON_REDIS_LOCK: Library = Library { language: Python, name: "python-redis-lock", tunings: &[] };
const REDLOCK: Library = Library { language: Node, name: "redlock", tunings: RETRIES };
const REDIS_SEMAPHORE: Library = Library { language: Node, name: "redis-semaphore", tunings: RETRIES };
const RSLOCK: Library = Library { language: Rust, name: "rslock", tunings: RETRIES };
const REDSYNC: Library = Library { language: Go, name: "redsync", tunings: RETRIES };
const REDISLOCK: Library = Library { language: Go, name: "redislock", tunings: RETRIES };
pub(crate) const ON_LETTUCE: Library = Library { language: Java, name: "lockfence-lettuce", tunings: &[] };
pub(crate) const ON_JEDIS: Library = Library { language: Java, name: "lockfence-jedis", tunings: &[] };
const REDISSON: Library = Library { language: Java, name: "redisson", tunings: &[Setting::FixedLease] };
const REDISSON_FAIR: Library = Library { name: "redisson-fair", ..REDISSON };
pub(crate) const ETCD: Library =
    Library { language: Go, name: results::ETCD, tunings: &[Setting::WatchFromNow] };

pub(crate) const fn ours(language: Language) -> Library {
    Library { language, name: OURS, tunings: &[] }
}

pub(crate) struct Lineup {
    pub(crate) title: &'static str,
    pub(crate) servers: usize,
    pub(crate) fsync: bool,
    /// The libraries of a heat take turns. One heat follows another, because Node discards its compiled code while it idles.
    pub(crate) heats: &'static [&'static [Library]],
}

pub(crate) const SINGLE: Lineup = Lineup {
    title: "One server, no fsync",
    servers: 1,
    fsync: false,
    heats: &[
        &[ours(Python), REDIS_PY, PYTHON_REDIS_LOCK],
        &[ours(Node), REDLOCK, REDIS_SEMAPHORE],
        &[ours(Rust), RSLOCK],
        &[ours(Go), REDSYNC, REDISLOCK, ETCD],
    ],
};

pub(crate) const JAVA: Lineup =
    Lineup { heats: &[&[ON_LETTUCE, ON_JEDIS, REDISSON, REDISSON_FAIR]], ..SINGLE };

pub(crate) const QUORUM: Lineup = Lineup {
    title: "Three servers, no fsync",
    servers: 3,
    fsync: false,
    heats: &[&[ours(Python)], &[ours(Node), REDLOCK, REDIS_SEMAPHORE], &[ours(Rust), RSLOCK]],
};

pub(crate) const DURABLE: Lineup = Lineup {
    title: "Three servers, fsync before each reply",
    servers: 3,
    fsync: true,
    heats: &[&[ours(Rust), ETCD]],
};
