//! Links one lock's protocol to the client's nodes: commands become requests, and outcomes become errors.

use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use lockfence_core::clock::Instant;

use super::client_state::ClientState;
use super::durable::Acks;
use super::ending::Ending;
use crate::clock::{self, micros};
use crate::error::{ConfigError, Error, Lost, NodeError};
use crate::mutex;
use crate::options::Options;
use crate::quorum::{
    Command, Contention, Failure, FailureKind, Loss, NodeId, Outcome, OwnerId, PerNode, Reply, Settings,
    WAIT_FOREVER_MS, order,
};
use crate::transport::server::Server;
use crate::transport::wire::{self, LockRequest, Owners};

/// One acquisition of a lock: its settings, and the way to its nodes.
pub(crate) struct Link {
    pub(super) client: Arc<ClientState>,
    pub(super) request: LockRequest,
    pub(super) options: Options,
    pub(super) settings: Settings,
    /// All nodes, in the lock's order.
    pub(super) order: Vec<NodeId>,
    /// How replicas and the disk are asked to acknowledge each lease, if they must.
    pub(super) acks: Option<Acks>,
    /// Set from when the program drops the lock, or its future, until the release has an outcome.
    ending: Mutex<Option<Ending>>,
}

impl Link {
    pub(crate) fn new(
        client: &Arc<ClientState>,
        name: &[u8],
        owners: Owners,
        options: Options,
    ) -> Result<Arc<Self>, ConfigError> {
        let (config, nodes) = (&client.config, &client.servers);
        if name.is_empty() {
            return Err(ConfigError::NoLockName);
        }
        client.odd_names.check(name);
        options.check(nodes.len())?;
        let ttl = options.ttl.unwrap_or(config.ttl);
        let mut settings = Settings { mode: options.mode, ..Settings::new(nodes.len(), micros(ttl) / 1000) };
        // The lease may be shorter than the client's own, and renewals must keep up with it.
        settings.node_timeout_us =
            config.node_timeout.map_or(settings.node_timeout_us, micros).min(micros(ttl) / 4);
        let names: Vec<&str> = nodes.iter().map(|node| node.name()).collect();
        Ok(Arc::new(Self {
            client: client.clone(),
            request: LockRequest { lock: name.to_vec(), ttl_ms: settings.ttl_ms, owners, mode: options.mode },
            options,
            settings,
            order: order(name, &names),
            acks: Acks::new(config.durability, ttl, settings.node_timeout_us),
            ending: Mutex::default(),
        }))
    }

    pub(super) fn ending(&self) -> MutexGuard<'_, Option<Ending>> {
        mutex::lock(&self.ending)
    }

    /// Awaits a result of the lock's task. If this future is dropped, the lock counts as ending: the task may have a lease
    /// to release.
    pub(super) async fn ending_if_dropped<T>(&self, result: impl Future<Output = T>) -> T {
        let mut abandoned = Abandoned(Some(self));
        let result = result.await;
        abandoned.0 = None;
        result
    }

    /// Sends `command` to `node`.
    pub(super) async fn ask(&self, node: NodeId, command: Command, answer_by: Option<Instant>) -> Reply {
        let command = self.sliced(command);
        self.send(node, command, self.request.command(command), answer_by).await
    }

    /// Releases the lease at `node`, or lets it end at `stays_until` if that is later.
    pub(super) async fn end_lease(
        &self,
        node: NodeId,
        owner: OwnerId,
        stays_until: Option<Instant>,
    ) -> Reply {
        let rest_ms = stays_until.map_or(0, |until| until.left_ms(clock::mono()));
        if rest_ms == 0 {
            return self.ask(node, Command::Release { owner }, None).await;
        }
        let mut request = LockRequest { ttl_ms: rest_ms, ..self.request.clone() };
        let extend = Command::Extend { owner, min_token: None };
        let mut reply = self.send(node, extend, request.command(extend), None).await;
        if let Some(minimum_ms) = wire::minimum_ttl_ms(&reply) {
            request.ttl_ms = minimum_ms;
            reply = self.send(node, extend, request.command(extend), None).await;
        }
        if let Reply::Failed(failure) = &reply
            && failure.kind.is_final()
        {
            let lock = self.request.lock.escape_ascii();
            tracing::warn!(%lock, why = failure.text, "the lock does not stay for its minimum time");
        }
        reply
    }

    /// Sends `cmd`, which is `command` in words.
    pub(super) async fn send(
        &self,
        node: NodeId,
        command: Command,
        cmd: Option<redis::Cmd>,
        answer_by: Option<Instant>,
    ) -> Reply {
        let (Some(node), Some(cmd)) = (self.node(node), cmd) else {
            return Reply::Failed(Failure::new(FailureKind::Fatal, "not a command that can be sent"));
        };
        let timeout = Duration::from_micros(self.settings.node_timeout_us);
        let answer = match (command, self.acks) {
            (Command::Acquire { wait_ms: Some(_), .. }, _) => {
                node.send_waiting(cmd, &self.request.lock, timeout).await
            }
            (Command::Extend { .. }, Some(acks)) => return acks.renew(node, &self.request.lock, cmd).await,
            _ => node.send(cmd, &self.request.lock, answer_by.map_or(timeout, clock::until)).await,
        };
        wire::reply(command, answer)
    }

    /// Shortens a wait to the client's slice. The attempt then queues again.
    pub(super) fn sliced(&self, mut command: Command) -> Command {
        if let (Command::Acquire { wait_ms: Some(ms), .. }, Some(slice)) =
            (&mut command, self.client.config.wait_slice)
        {
            let slice_ms = micros(slice) / 1000;
            *ms = if *ms == WAIT_FOREVER_MS { slice_ms } else { slice_ms.min(*ms) };
        }
        command
    }

    /// Waits until replicas and disk have acknowledged the lease, if they must.
    pub(super) async fn acknowledged(&self, owner: OwnerId) -> Result<(), Error> {
        let Some(acks) = self.acks else { return Ok(()) };
        let extend = self.request.command(Command::Extend { owner, min_token: None });
        let (Some(node), Some(extend)) = (self.node(NodeId(0)), extend) else { return Ok(()) };
        match Box::pin(acks.ask(node, &self.request.lock, extend)).await {
            Ok(Some(acknowledged)) => acks.durability.check(acknowledged),
            Ok(None) => Err(Error::Lost(Lost::Broken(Vec::new()))),
            Err(failure) if failure.kind.is_final() => Err(Error::Refused(failure.text)),
            Err(failure) => Err(self.failed(&failure)),
        }
    }

    fn node(&self, node: NodeId) -> Option<&Arc<Server>> {
        self.client.servers.get(node.0)
    }

    pub(super) fn error(&self, outcome: Outcome) -> Error {
        let by = |contention: &Option<Contention>| contention.as_ref().and_then(|it| it.owner.clone());
        match outcome {
            Outcome::Held(contention) => Error::Held {
                by: by(&contention),
                retry_after: Duration::from_millis(contention.map_or(0, |it| it.ttl_ms)),
            },
            Outcome::TimedOut(contention) => Error::TimedOut { by: by(&contention) },
            Outcome::Refused(failures) => Error::RefusedByNodes(self.causes(&failures)),
            Outcome::NoQuorum(failures) => match failures.only() {
                Some(Some(failure)) => self.failed(failure),
                _ => Error::NoQuorum(self.causes(&failures)),
            },
            Outcome::Cancelled | Outcome::Won(_) => Error::TimedOut { by: None },
        }
    }

    /// The only node failed.
    fn failed(&self, failure: &Failure) -> Error {
        match failure.kind {
            FailureKind::Unknown => Error::Indeterminate(failure.text.clone()),
            _ => Error::NoQuorum(self.named([(NodeId(0), failure.text.clone())])),
        }
    }

    pub(super) fn lost(&self, loss: Loss) -> Lost {
        match loss {
            Loss::Expired => Lost::Expired,
            Loss::Broken(nodes) => Lost::Broken(self.reasons(&nodes)),
            Loss::NoQuorum(nodes) => Lost::NoQuorum(self.reasons(&nodes)),
        }
    }

    pub(super) fn reasons(&self, nodes: &PerNode<Option<String>>) -> Vec<NodeError> {
        self.named(nodes.iter().filter_map(|(node, cause)| Some((node, cause.clone()?))))
    }

    fn causes(&self, failures: &PerNode<Option<Failure>>) -> Vec<NodeError> {
        self.named(failures.iter().filter_map(|(node, failure)| Some((node, failure.as_ref()?.text.clone()))))
    }

    fn named(&self, causes: impl IntoIterator<Item = (NodeId, String)>) -> Vec<NodeError> {
        let name = |node: NodeId| self.node(node).map(|node| node.name().to_owned());
        let named = |(node, cause)| Some(NodeError { node: name(node)?, cause });
        causes.into_iter().filter_map(named).collect()
    }
}

/// See [`Link::ending_if_dropped`].
struct Abandoned<'l>(Option<&'l Link>);

impl Drop for Abandoned<'_> {
    fn drop(&mut self) {
        if let Some(link) = self.0 {
            link.ending().get_or_insert_with(|| link.client.endings.begin(&link.request.lock));
        }
    }
}
