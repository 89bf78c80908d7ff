//! The data that a client and its locks share.

use std::sync::atomic::{AtomicI64, AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use lockfence_core::clock::Instant;
use tokio::sync::watch;

use super::durable::Durability;
use crate::clock;
use crate::error::Lost;
use crate::transport::identity::Identities;
use crate::transport::node::Node;

/// The settings of a client.
#[derive(Clone, Debug)]
pub(crate) struct Config {
    pub(crate) ttl: Duration,
    pub(crate) node_timeout: Option<Duration>,
    pub(crate) fence_timeout: Duration,
    pub(crate) durability: Durability,
    pub(crate) name: String,
}

impl Default for Config {
    fn default() -> Self {
        Self {
            ttl: Duration::from_secs(30),
            node_timeout: None,
            fence_timeout: Duration::from_secs(5),
            durability: Durability::default(),
            name: String::new(),
        }
    }
}

#[derive(Debug)]
pub(crate) struct ClientState {
    pub(crate) nodes: Vec<Arc<Node>>,
    /// Which servers the nodes of a quorum lead to.
    pub(crate) identities: Arc<Identities>,
    /// Connections for data beside the locks, if there is one server for both.
    pub(crate) data: OnceLock<Arc<Node>>,
    pub(crate) config: Config,
    /// The highest token of any grant.
    pub(crate) seen: AtomicU64,
    /// How many tasks still hold or release something.
    pub(crate) busy: watch::Sender<usize>,
}

impl ClientState {
    /// The connections for data on the locks' own server; none on a quorum.
    pub(crate) fn data(&self) -> Option<Arc<Node>> {
        match self.nodes.as_slice() {
            [node] => {
                Some(self.data.get_or_init(|| Arc::new(Node::new(node.target().clone(), None))).clone())
            }
            _ => None,
        }
    }
}

/// Counts a task that still holds or releases something.
pub(crate) struct Busy(Arc<ClientState>);

impl Busy {
    pub(crate) fn new(client: &Arc<ClientState>) -> Self {
        client.busy.send_modify(|count| *count = count.saturating_add(1));
        Self(client.clone())
    }
}

impl Drop for Busy {
    fn drop(&mut self) {
        self.0.busy.send_modify(|count| *count = count.saturating_sub(1));
    }
}

/// A lease, as the task that renews it shows it to the program.
#[derive(Debug)]
pub(crate) struct Lease {
    /// Until when the lock is held, on this machine's own clock; in the past once it is lost.
    pub(crate) valid_until: AtomicI64,
    pub(crate) lost: watch::Sender<Option<Lost>>,
}

impl Lease {
    /// How long the lock is held if no further renewal succeeds.
    pub(crate) fn remaining(&self) -> Duration {
        clock::until(Instant::from_micros(self.valid_until.load(Ordering::Acquire)))
    }
}
