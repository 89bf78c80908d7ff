//! The data that a client and its locks share.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use tokio::sync::{Semaphore, SemaphorePermit, watch};

use super::durable::Durability;
use super::gate::Gate;
use super::hints::HintsByLock;
use super::queue::LocalQueues;
use super::releases::Releases;
use crate::error::{ConfigError, Error};
use crate::mutex::Mutex;
use crate::outages::Outages;
use crate::stats::Stats;
use crate::transport::identity::Identities;
use crate::transport::node::{Node, Target};
use crate::warnings::OddNames;

/// How many acquires may be under way. The tasks of more could delay the renewals of the client's locks.
pub(super) const CALLS_MAX: usize = 100_000;

/// How many releases are retried at once. The leases of further ones expire.
const RETRIES_MAX: usize = 16_384;
/// The same for releases that a majority has confirmed: while one node is down, that is every release.
const MINORITY_RETRIES_MAX: usize = 256;

/// The most locks that all groups ask for in batches at once. Renewals wait behind these requests.
const BATCHED_MAX: usize = 64;

/// With more tasks than this that acquire or release, a reply can wait a long time to be read.
const BURST: usize = 256;

/// The settings of a client.
#[derive(Clone, Debug)]
pub(crate) struct Config {
    pub(crate) ttl: Duration,
    pub(crate) node_timeout: Option<Duration>,
    pub(crate) fence_timeout: Option<Duration>,
    pub(crate) durability: Durability,
    pub(crate) name: Arc<str>,
}

impl Default for Config {
    fn default() -> Self {
        Self {
            ttl: Duration::from_secs(30),
            node_timeout: None,
            fence_timeout: None,
            durability: Durability::default(),
            name: host_and_process().into(),
        }
    }
}

/// The default name of a holder, in all libraries.
fn host_and_process() -> String {
    #[cfg(unix)]
    let host = rustix::system::uname().nodename().to_string_lossy().into_owned();
    #[cfg(not(unix))]
    let host = std::env::var("COMPUTERNAME").unwrap_or_default();
    format!("{host}:{}", std::process::id())
}

#[derive(Debug)]
pub(crate) struct ClientState {
    pub(crate) nodes: Vec<Arc<Node>>,
    /// In the order of `nodes`.
    pub(super) names: Vec<String>,
    /// In the order of `nodes`.
    pub(crate) outages: Vec<Outages>,
    /// Which servers the nodes of a quorum lead to.
    pub(crate) identities: Arc<Identities>,
    pub(crate) config: Config,
    /// The highest token of any grant.
    pub(crate) seen: AtomicU64,
    /// Each task that acquires, holds or releases a lock keeps a receiver. `settled` waits until none is left.
    pub(crate) busy: watch::Sender<()>,
    /// One permit for each acquire that is under way.
    pub(super) calls: Semaphore,
    /// One permit for each lock that a group may ask for in a batch.
    pub(crate) batches: Semaphore,
    /// For the first request of each attempt.
    pub(super) attempts: Gate,
    /// For the requests of waiters that have no connection to wait on.
    pub(super) polls: Gate,
    /// For the releases of attempts that end in a burst.
    pub(super) withdrawals: Gate,
    /// How many locks are held.
    pub(super) held: AtomicU64,
    pub(crate) stats: Mutex<Stats>,
    pub(crate) queues: LocalQueues,
    pub(super) releases: Releases,
    /// Whether the last release that blocked a thread got no answer. The next one then does not block.
    pub(super) has_waited_in_vain: AtomicBool,
    pub(crate) odd_names: OddNames,
    pub(super) hints: HintsByLock,
    retries: Semaphore,
    minority_retries: Semaphore,
}

impl ClientState {
    pub(crate) fn new(targets: Vec<Target>, config: Config) -> Self {
        let names: Vec<String> = targets.iter().map(|target| target.name.clone()).collect();
        let identities = Identities::new(&names);
        // Only the nodes of a quorum must be different servers.
        let identity = |node| (names.len() > 1).then(|| identities.node(node));
        let nodes =
            targets.into_iter().enumerate().map(|(node, target)| Node::new(target, identity(node)).into());
        Self {
            nodes: nodes.collect(),
            outages: names.iter().map(|_| Outages::default()).collect(),
            identities,
            names,
            config,
            seen: AtomicU64::new(0),
            busy: watch::Sender::new(()),
            calls: Semaphore::new(CALLS_MAX),
            batches: Semaphore::new(BATCHED_MAX),
            attempts: Gate::new(),
            polls: Gate::new(),
            withdrawals: Gate::new(),
            held: AtomicU64::new(0),
            stats: Mutex::default(),
            queues: LocalQueues::default(),
            releases: Releases::default(),
            has_waited_in_vain: AtomicBool::new(false),
            odd_names: OddNames::default(),
            hints: HintsByLock::default(),
            retries: Semaphore::new(RETRIES_MAX),
            minority_retries: Semaphore::new(MINORITY_RETRIES_MAX),
        }
    }

    /// The node of the locks, for data. A quorum stores none.
    pub(crate) fn data(&self) -> Result<Arc<Node>, ConfigError> {
        match self.nodes.as_slice() {
            [node] => Ok(node.clone()),
            nodes => Err(ConfigError::DataOnQuorum { nodes: nodes.len() }),
        }
    }

    /// The name of the only node, or of a quorum's first.
    pub(crate) fn first_node(&self) -> &str {
        self.names.first().map_or("", String::as_str)
    }

    /// Counts a task that `settled` waits for, until the result is dropped.
    pub(super) fn busy(&self) -> watch::Receiver<()> {
        self.busy.subscribe()
    }

    /// Counts an acquire in the statistics.
    pub(crate) async fn counted<T>(
        &self,
        acquire: impl Future<Output = Result<T, Error>>,
    ) -> Result<T, Error> {
        self.count(|stats| &mut stats.asked);
        let result = acquire.await;
        self.count(|stats| if result.is_ok() { &mut stats.granted } else { &mut stats.refused });
        result
    }

    pub(super) fn is_in_burst(&self) -> bool {
        let held = usize::try_from(self.held.load(Ordering::Relaxed)).unwrap_or(usize::MAX);
        self.busy.receiver_count().saturating_sub(held) > BURST
    }

    pub(super) fn count(&self, counter: impl FnOnce(&mut Stats) -> &mut u64) {
        *counter(&mut self.stats.lock()) += 1;
    }

    /// Returns a permit to keep retrying a release, or `None` if too many are being retried.
    pub(super) fn permit_to_retry(&self, is_majority_free: bool) -> Option<SemaphorePermit<'_>> {
        let retries = if is_majority_free { &self.minority_retries } else { &self.retries };
        retries.try_acquire().ok()
    }
}
