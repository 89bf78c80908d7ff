//! The client: nodes, settings, and the ways to acquire a lock.

use std::fmt;
use std::sync::atomic::AtomicU64;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use tokio::sync::{oneshot, watch};
use tracing::Instrument as _;

use crate::error::{ConfigError, Error};
use crate::lock::client_state::{ClientState, Config};
use crate::lock::durable::Acks;
use crate::lock::fenced::DataServer;
use crate::lock::held::Held;
use crate::lock::session::{Session, SessionOptions};
use crate::options::{Options, Wait, check_mode, check_ttl};
use crate::quorum::{Settings, order};
use crate::transport::identity::Identities;
use crate::transport::node::{Node, Target};
use crate::transport::wire::LockRequest;

/// A client of one lockfence server, or of a quorum of independent ones. Cheap to clone.
#[derive(Clone)]
pub struct Lockfence(pub(crate) Arc<ClientState>);

impl fmt::Debug for Lockfence {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let nodes: Vec<&str> = self.0.nodes.iter().map(|node| node.name()).collect();
        f.debug_struct("Lockfence").field("nodes", &nodes).finish_non_exhaustive()
    }
}

impl From<&Lockfence> for DataServer {
    fn from(client: &Lockfence) -> Self {
        Self(client.0.data().ok_or(ConfigError::DataOnQuorum { nodes: client.0.nodes.len() }))
    }
}

impl Lockfence {
    pub(crate) fn new(targets: Vec<Target>, config: Config) -> Self {
        let names: Vec<String> = targets.iter().map(|target| target.name.clone()).collect();
        let identities = Identities::new(&names);
        // Only the nodes of a quorum must be different servers.
        let identity = |node| (names.len() > 1).then(|| identities.node(node));
        let nodes =
            targets.into_iter().enumerate().map(|(node, target)| Arc::new(Node::new(target, identity(node))));
        Self(Arc::new(ClientState {
            nodes: nodes.collect(),
            identities,
            data: OnceLock::new(),
            config,
            seen: AtomicU64::new(0),
            busy: watch::Sender::new(0),
        }))
    }

    /// Acquires the lock `name`, waiting as the options say. If you drop the future, the attempt is cancelled, and the lock is
    /// released in the background if it was granted.
    ///
    /// # Errors
    /// [`Error::Held`], [`Error::TimedOut`], [`Error::NoQuorum`], [`Error::RefusedByNodes`], [`Error::Indeterminate`],
    /// [`Error::Config`]; with [`min_replicas`](crate::Builder::min_replicas) and [`fsync`](crate::Builder::fsync) also
    /// [`Error::NotDurable`], [`Error::Refused`] and [`Error::Lost`]. None of them leaves a lock behind for longer than one
    /// lease, and usually for no time at all.
    pub async fn acquire(&self, name: impl AsRef<[u8]>, options: Options) -> Result<Held, Error> {
        let session = self.session(name.as_ref(), options)?;
        let span = tracing::debug_span!("lockfence", lock = %session.request.lock.escape_ascii());
        let (tell, result) = oneshot::channel();
        tokio::spawn(session.run(tell).instrument(span));
        result.await.unwrap_or_else(|_| Err(Error::Indeterminate("the runtime ended".to_owned())))
    }

    /// Acquires the lock `name` if it is free.
    ///
    /// # Errors
    /// As [`Self::acquire`].
    pub async fn try_acquire(&self, name: impl AsRef<[u8]>) -> Result<Held, Error> {
        self.acquire(name, Options::try_once()).await
    }

    /// Runs `body` while the lock is held. If the lock is lost the body is dropped, and this returns [`Error::Lost`].
    ///
    /// # Errors
    /// As [`Self::acquire`], and [`Error::Lost`].
    pub async fn with_lock<T>(
        &self,
        name: impl AsRef<[u8]>,
        options: Options,
        body: impl AsyncFnOnce(&Held) -> T,
    ) -> Result<T, Error> {
        let held = self.acquire(name, options).await?;
        let done = tokio::select! {
            biased;
            lost = held.lost() => Err(Error::Lost(lost)),
            // A body that never awaits cannot be dropped, so it may have run for too long.
            value = body(&held) => held.why_not_held().map_or(Ok(value), |lost| Err(Error::Lost(lost))),
        };
        held.release().await;
        done
    }

    /// Waits until all locks of this client are released, for at most `within`. Returns whether they are. Locks that are still
    /// held stay held: drop or release them first. Does not wait for a node that does not answer.
    pub async fn settled(&self, within: Duration) -> bool {
        let mut busy = self.0.busy.subscribe();
        let reached = tokio::time::timeout(within, busy.wait_for(|count| *count == 0)).await;
        matches!(reached, Ok(Ok(_)))
    }

    fn session(&self, name: &[u8], options: Options) -> Result<Session, ConfigError> {
        let (config, nodes) = (&self.0.config, &self.0.nodes);
        let ttl = options.ttl.unwrap_or(config.ttl);
        if name.is_empty() {
            return Err(ConfigError::NoLockName);
        }
        check_ttl(ttl)?;
        check_mode(options.mode, nodes.len())?;
        let ttl_ms = micros(ttl) / 1000;
        let mut settings = Settings::new(nodes.len(), ttl_ms);
        settings.mode = options.mode;
        if let Some(timeout) = config.node_timeout {
            // The lease may be shorter than the client's own, and renewals must keep up with it.
            settings.node_timeout_us = micros(timeout).min(micros(ttl) / 4);
        }
        let names: Vec<&str> = nodes.iter().map(|node| node.name()).collect();
        let request =
            LockRequest { lock: name.to_vec(), ttl_ms, prefix: config.name.clone(), mode: options.mode };
        let session_options = SessionOptions {
            wait_us: match options.wait {
                Wait::No => Some(0),
                Wait::UpTo(time) => Some(micros(time)),
                Wait::Forever => None,
            },
            renew: options.renew,
            acks: Acks::new(config.durability, ttl, settings.node_timeout_us),
        };
        let (client, request) = (self.0.clone(), Arc::new(request));
        Ok(Session { client, request, settings, order: order(name, &names), options: session_options })
    }
}

fn micros(time: Duration) -> u64 {
    u64::try_from(time.as_micros()).unwrap_or(u64::MAX)
}
