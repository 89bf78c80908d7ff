//! One acquisition of a lock, from the call to the release: its settings, and its outcomes as errors.

use std::fmt;
use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::time::Duration;

use lockfence_core::ids::Mode;
use lockfence_quorum::{
    Contention, Failure, FailureKind, Loss, NodeId, Outcome, PerNode, Settings, WaitLimit, order,
};
use tokio::runtime::Handle;

use super::client_state::ClientState;
use super::queue::{Turn, Waiter};
use super::state::Lease;
use crate::cause::Cause;
use crate::clock::micros;
use crate::driver;
use crate::error::{ConfigError, Error, Lost, NodeError};
use crate::failures::{self, Failures};
use crate::mutex::Mutex;
use crate::options::Options;
use crate::transport::node::Node;
use crate::transport::seat::SeatFinder;
use crate::transport::wire::{LockRequest, Owners};

/// With `lockfence.replica-wait-ms`, a reply waits up to a second for the replicas. The rest allows for network latency.
const HELD_FOR: Duration = Duration::from_millis(1_500);

/// What a lock's task and its handle share.
pub(crate) struct Lock {
    pub(crate) client: Arc<ClientState>,
    pub(crate) request: LockRequest,
    pub(crate) options: Options,
    pub(crate) settings: Settings,
    /// All nodes, in the order in which this lock's waiters prefer to queue at them.
    pub(super) order: Vec<NodeId>,
    /// How long an answer may take, if that is longer than the node timeout.
    pub(super) held_for: Duration,
    pub(crate) lease: Lease,
    /// How long renewals make the lease last. It is the TTL, unless the lock is being detached for longer.
    pub(crate) renews_for_ms: AtomicU64,
    /// The runtime that asked for the lock, whose end waits for the release.
    pub(super) runtime: Option<Handle>,
    pub(super) failures: Failures,
    /// For its waiting requests, of which one is open at a time.
    pub(super) seat: SeatFinder,
    /// The nodes that have permanently refused to keep the lease for `hold_at_least`.
    pub(crate) refusals_to_stay: Mutex<Vec<NodeError>>,
}

impl Lock {
    pub(crate) fn new(
        client: &Arc<ClientState>,
        name: &[u8],
        owners: Owners,
        options: Options,
    ) -> Result<Arc<Self>, ConfigError> {
        let (config, nodes) = (&client.config, &client.nodes);
        if name.is_empty() {
            return Err(ConfigError::NoLockName);
        }
        options.check(nodes.len())?;
        let ttl = options.ttl.unwrap_or(config.ttl);
        let mut settings = Settings { mode: options.mode, ..Settings::new(nodes.len(), micros(ttl) / 1000) };
        // This lock's TTL may be shorter than the client's default, so cap the timeout to leave time for renewals.
        settings.node_timeout_us =
            config.node_timeout.map_or(settings.node_timeout_us, micros).min(micros(ttl) / 4);
        let awaits_replicas = config.node_timeout.is_none() && nodes.len() == 1;
        Ok(Arc::new(Self {
            client: client.clone(),
            request: LockRequest { lock: name.into(), ttl_ms: settings.ttl_ms, owners, mode: options.mode },
            options,
            settings,
            order: order(name, &client.names),
            held_for: if awaits_replicas { HELD_FOR.min(ttl / 4) } else { Duration::ZERO },
            lease: Lease::new(),
            renews_for_ms: settings.ttl_ms.into(),
            runtime: driver::runtime_here(),
            failures: Failures::default(),
            seat: SeatFinder::default(),
            refusals_to_stay: Mutex::default(),
        }))
    }

    pub(crate) fn name(&self) -> &[u8] {
        &self.request.lock
    }

    /// Queues behind the client's other waiters for this lock.
    pub(super) fn join_queue(&self, limit: WaitLimit) -> (Waiter<'_>, Option<Turn>) {
        // On a quorum, only one node has the queue that protects a writer, so readers take turns as exclusive waiters do.
        let mode = if self.settings.nodes == 1 { self.request.mode } else { Mode::Exclusive };
        self.client.queues.join(&self.request.lock, limit, mode)
    }

    /// Records the error with which a wait would end now, or `None` if the servers work.
    pub(super) fn note_wait(&self, limit: WaitLimit, error: Option<&Error>) {
        let mut patience = failures::WARNS_AFTER;
        if limit == WaitLimit::Forever {
            // An unlimited wait reports a wrong address within about one TTL.
            patience = patience.min(Duration::from_millis(self.settings.ttl_ms));
        }
        let causes = error.map(|error| failures::causes(error, self.client.first_node()));
        self.failures.note(&self.request.lock, causes.unwrap_or_default(), patience);
    }

    pub(super) const fn node_timeout(&self) -> Duration {
        Duration::from_micros(self.settings.node_timeout_us)
    }

    #[expect(clippy::indexing_slicing, reason = "a NodeId comes from the client's own nodes")]
    pub(super) fn node(&self, node: NodeId) -> &Node {
        &self.client.nodes[node.0]
    }

    pub(super) fn error(&self, outcome: Outcome) -> Error {
        let by = |contention: &Option<Contention>| contention.as_ref().and_then(|it| it.owner.clone());
        let name = || self.name().to_vec();
        match outcome {
            Outcome::Held(contention) => Error::Held {
                name: name(),
                by: by(&contention),
                retry_after: Duration::from_millis(contention.map_or(0, |it| it.ttl_ms)),
            },
            Outcome::TimedOut(contention) => Error::TimedOut { name: name(), by: by(&contention) },
            Outcome::Refused(failures) => Error::RefusedByNodes(self.reasons(&failures)),
            Outcome::NoQuorum(failures) => match failures.only() {
                Some(Some(failure)) => self.failed(failure),
                _ => Error::NoQuorum(self.reasons(&failures)),
            },
            Outcome::Cancelled | Outcome::Won(_) => Error::TimedOut { name: name(), by: None },
        }
    }

    /// Converts a failure into the error for a client with a single node.
    pub(super) fn failed(&self, failure: &Failure) -> Error {
        match failure.kind {
            FailureKind::Unknown => {
                Error::Indeterminate(Cause { is_retryable: true, ..failure.clone().into() })
            }
            _ => Error::NoQuorum(vec![NodeError::new(self.client.first_node(), failure.clone())]),
        }
    }

    pub(super) fn lost(&self, loss: Loss) -> Lost {
        match loss {
            Loss::Expired => Lost::Expired,
            Loss::Broken(nodes) => Lost::Broken(self.reasons(&nodes)),
            Loss::NoQuorum(nodes) => Lost::NoQuorum(self.reasons(&nodes)),
        }
    }

    pub(super) fn reasons(&self, nodes: &PerNode<Option<Failure>>) -> Vec<NodeError> {
        let named = |(node, failure): (_, &Option<Failure>)| {
            Some(NodeError::new(self.node(node).name(), failure.clone()?))
        };
        nodes.iter().filter_map(named).collect()
    }
}

impl fmt::Debug for Lock {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Lock").field("lease", &self.lease).finish_non_exhaustive()
    }
}
