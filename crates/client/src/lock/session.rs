//! The task behind one lock. It feeds the state machines of [`crate::quorum`] with replies and the time, and carries out their
//! effects. It outlives the program's future, so that locks are released even if that is dropped.

use std::sync::Arc;
use std::sync::atomic::{AtomicI64, Ordering};
use std::time::Duration;

use futures_util::future::{AbortHandle, BoxFuture, abortable};
use futures_util::stream::FuturesUnordered;
use futures_util::{FutureExt as _, StreamExt as _};
use lockfence_core::clock::Instant;
use tokio::sync::{mpsc, oneshot, watch};

use super::client_state::{Busy, ClientState, Lease};
use super::durable::Acks;
use super::held::{Held, Released};
use crate::clock;
use crate::error::{Error, Lost, NodeError};
use crate::quorum::{
    Attempt, Command, Contention, Context, Effect, Failure, FailureKind, Grant, Hold, Loss, NodeId, Outcome,
    OwnerId, PerNode, Reply, SendId, Settings, WaitLimit,
};
use crate::transport::wire::{self, LockRequest};

/// How often to read the clock. Timers stop while the machine is suspended, but leases do not.
const CLOCK_CHECK: Duration = Duration::from_secs(1);

/// How long a program that ends waits for the last nodes: until then RELEASE was sent to them, or they do not answer.
const SENT_WITHIN: Duration = Duration::from_millis(30);

/// How a lock is to be acquired and held.
#[derive(Clone, Copy, Debug)]
pub(crate) struct SessionOptions {
    /// How long to wait, in µs; `None` without limit.
    pub(crate) wait_us: Option<u64>,
    pub(crate) renew: bool,
    /// How replicas and the disk are asked to acknowledge each lease, if they must.
    pub(crate) acks: Option<Acks>,
}

/// The task behind one lock.
#[derive(Clone)]
pub(crate) struct Session {
    pub(crate) client: Arc<ClientState>,
    pub(crate) request: Arc<LockRequest>,
    pub(crate) settings: Settings,
    pub(crate) order: Vec<NodeId>,
    pub(crate) options: SessionOptions,
}

/// Requests that have no answer yet.
#[derive(Default)]
struct InFlight {
    replies: FuturesUnordered<BoxFuture<'static, (SendId, Reply)>>,
    /// The request that waits in a node's queue.
    wait: Option<AbortHandle>,
}

type Tell = oneshot::Sender<Result<Held, Error>>;

impl Session {
    /// Acquires the lock, hands it to the program, and holds it until it is lost or released. If the program has dropped its
    /// future, the attempt is cancelled.
    pub(crate) async fn run(self, mut tell: Tell) {
        let _busy = Busy::new(&self.client);
        let mut in_flight = InFlight::default();
        let error = match self.acquire(&mut tell, &mut in_flight).await {
            Ok(Outcome::Won(grant)) => match self.acknowledged(&grant, &mut tell).await {
                Ok(()) => return self.hold(&grant, tell, in_flight).await,
                Err(error) => {
                    drop(self.release(grant.owner, self.order.clone()));
                    error
                }
            },
            Ok(outcome) => self.error(outcome),
            Err(error) => error,
        };
        // The program may have dropped its future.
        let _ = tell.send(Err(error));
    }

    async fn acquire(&self, tell: &mut Tell, in_flight: &mut InFlight) -> Result<Outcome, Error> {
        let limit = match self.options.wait_us {
            None => WaitLimit::Forever,
            Some(0) => WaitLimit::None,
            Some(us) => WaitLimit::Until(clock::mono().plus_us(us)),
        };
        let seen = self.client.seen.load(Ordering::Relaxed);
        let mut attempt = step(|cx| Attempt::start(self.settings, self.order.clone(), limit, seen, cx));
        let mut refused = None;
        loop {
            while let Some(effect) = attempt.effect() {
                self.carry_out(effect, in_flight);
            }
            if let Some(outcome) = attempt.outcome() {
                let Some(error) = refused else { return Ok(outcome) };
                if let Outcome::Won(grant) = outcome {
                    drop(self.release(grant.owner, self.order.clone()));
                }
                return Err(error);
            }
            tokio::select! {
                biased;
                () = tell.closed() => step(|cx| attempt.cancel(cx)),
                Some((id, reply)) = in_flight.replies.next() => step(|cx| attempt.on_reply(cx, id, reply)),
                () = sleep_until(attempt.deadline()) => step(|cx| attempt.on_time(cx)),
            }
            refused = self.client.identities.same().map(Error::Config);
            if refused.is_some() {
                step(|cx| attempt.cancel(cx));
            }
        }
    }

    /// Waits until replicas and disk have acknowledged the lease, if they must.
    async fn acknowledged(&self, grant: &Grant, tell: &mut Tell) -> Result<(), Error> {
        let extend = Command::Extend { owner: grant.owner, min_token: None };
        let (Some(acks), Some(node), Some(cmd)) =
            (self.options.acks, self.client.nodes.first(), self.request.command(extend))
        else {
            return Ok(());
        };
        let answer = tokio::select! {
            biased;
            () = tell.closed() => return Err(Error::TimedOut { by: None }),
            answer = acks.ask(node, &self.request.lock, cmd) => answer,
        };
        match answer {
            Ok(Some(acknowledged)) => acks.durability.check(acknowledged),
            Ok(None) => Err(Error::Lost(Lost::Broken(Vec::new()))),
            Err(failure) if failure.kind.is_final() => Err(Error::Refused(failure.text)),
            Err(failure) => Err(self.failed(&failure)),
        }
    }

    async fn hold(&self, grant: &Grant, tell: Tell, mut in_flight: InFlight) {
        self.client.seen.fetch_max(grant.token, Ordering::Relaxed);
        let mut hold = step(|cx| Hold::new(self.settings, grant, self.options.renew, cx));
        let lease = Arc::new(Lease { valid_until: AtomicI64::new(i64::MIN), lost: watch::Sender::new(None) });
        show(&hold, &lease);
        let (release, mut released) = mpsc::channel(1);
        let held = Held {
            client: self.client.clone(),
            request: self.request.clone(),
            token: grant.token,
            lease: lease.clone(),
            release,
        };
        tracing::debug!(token = grant.token, "granted");
        // If the program has dropped its future, `held` is dropped here, which releases the lock.
        let _ = tell.send(Ok(held));
        let loss = loop {
            while let Some(effect) = hold.effect() {
                self.carry_out(effect, &mut in_flight);
            }
            show(&hold, &lease);
            if let Some(loss) = hold.loss() {
                break loss;
            }
            tokio::select! {
                biased;
                asked = released.recv() => {
                    hold.release();
                    show(&hold, &lease);
                    lease.lost.send_replace(Some(Lost::Released));
                    let release = self.release(grant.owner, self.order.clone());
                    if let Some(asked) = asked {
                        let _ = asked.send(release.await.unwrap_or(Released::Unconfirmed));
                    }
                    return;
                }
                Some((id, reply)) = in_flight.replies.next() => step(|cx| hold.on_reply(cx, id, reply)),
                () = sleep_until(hold.deadline()) => step(|cx| hold.on_time(cx)),
            }
        };
        let lost = self.lost(loss);
        tracing::warn!(why = %lost, "lost");
        lease.lost.send_replace(Some(lost));
    }

    fn carry_out(&self, effect: Effect, in_flight: &mut InFlight) {
        match effect {
            Effect::Send { id, node, command, answer_by } => {
                let reply = self.ask(node, command, answer_by);
                if matches!(command, Command::Acquire { wait_ms: Some(_), .. }) {
                    let (reply, wait) = abortable(reply);
                    in_flight.wait = Some(wait);
                    let abandoned = || Reply::Failed(Failure::new(FailureKind::Unknown, "abandoned"));
                    let reply = async move { (id, reply.await.unwrap_or_else(|_| abandoned())) };
                    in_flight.replies.push(Box::pin(reply));
                } else {
                    in_flight.replies.push(Box::pin(async move { (id, reply.await) }));
                }
            }
            // This closes its connection.
            Effect::Abandon(_) => in_flight.wait.take().iter().for_each(AbortHandle::abort),
            Effect::Release { owner, nodes } => drop(self.release(owner, nodes)),
        }
    }

    /// Sends `command` to `node`.
    fn ask(
        &self,
        node: NodeId,
        command: Command,
        answer_by: Option<Instant>,
    ) -> impl Future<Output = Reply> + Send + use<> {
        let (node, request, acks) =
            (self.client.nodes.get(node.0).cloned(), self.request.clone(), self.options.acks);
        let timeout = Duration::from_micros(self.settings.node_timeout_us);
        async move {
            let (Some(node), Some(cmd)) = (node, request.command(command)) else {
                return Reply::Failed(Failure::new(FailureKind::Fatal, "not a command that can be sent"));
            };
            let within = answer_by.map(clock::until);
            let answer = match (command, acks) {
                (Command::Acquire { wait_ms: Some(_), .. }, _) => {
                    node.send_alone(cmd, &request.lock, timeout, within).await
                }
                (Command::Extend { .. }, Some(acks)) => return acks.renew(&node, &request.lock, cmd).await,
                _ => node.send(cmd, &request.lock, within.unwrap_or(timeout)).await,
            };
            wire::reply(command, answer)
        }
    }

    /// Sends RELEASE to `nodes` in the background. The result is there as soon as a majority has answered.
    fn release(&self, owner: OwnerId, nodes: Vec<NodeId>) -> oneshot::Receiver<Released> {
        let (tell, result) = oneshot::channel();
        let mut release = self.clone().release_at(owner, nodes, tell, Busy::new(&self.client)).boxed();
        // This queues the requests on the shared connections now: after their ACQUIRE, and before any later request.
        if (&mut release).now_or_never().is_none() {
            tokio::spawn(release);
        }
        result
    }

    /// Sends RELEASE to each node, and a moment later again to those that had no lease: an ACQUIRE may have been late.
    async fn release_at(
        self,
        owner: OwnerId,
        mut nodes: Vec<NodeId>,
        tell: oneshot::Sender<Released>,
        busy: Busy,
    ) {
        let (majority, mut tell, mut busy) = (self.settings.majority(), Some(tell), Some(busy));
        let (mut ended, mut may_have_it) = (0_usize, self.settings.nodes);
        for _ in 0..2 {
            let ask = |node: &NodeId| {
                let (node, reply) = (*node, self.ask(*node, Command::Release { owner }, None));
                async move { (node, reply.await) }
            };
            let mut replies: FuturesUnordered<_> = nodes.iter().map(ask).collect();
            // A majority answers, even on a busy machine. If fewer nodes are asked, none of them may.
            let mut awaited = if nodes.len() < majority { 0 } else { majority };
            loop {
                tokio::select! {
                    reply = replies.next() => match reply {
                        Some((node, Reply::Done(held))) => {
                            awaited = awaited.saturating_sub(1);
                            if held {
                                ended = ended.saturating_add(1);
                                nodes.retain(|other| *other != node);
                            } else {
                                may_have_it = may_have_it.saturating_sub(1);
                            }
                        }
                        Some(_) => {}
                        None => break,
                    },
                    () = tokio::time::sleep(SENT_WITHIN), if busy.is_some() && awaited == 0 => busy = None,
                }
                if ended >= majority || may_have_it < majority {
                    let released = if ended >= majority { Released::Ended } else { Released::NotHeld };
                    // The program may have dropped the future that waits for this.
                    let _ = tell.take().map(|tell| tell.send(released));
                }
            }
            let _ = tell.take().map(|tell| tell.send(Released::Unconfirmed));
            if nodes.is_empty() {
                return;
            }
            tokio::time::sleep(Duration::from_micros(self.settings.node_timeout_us / 16)).await;
        }
    }

    fn error(&self, outcome: Outcome) -> Error {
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

    fn lost(&self, loss: Loss) -> Lost {
        let named = |nodes: &PerNode<Option<String>>| {
            self.named(nodes.iter().filter_map(|(node, cause)| Some((node, cause.clone()?))))
        };
        match loss {
            Loss::Expired => Lost::Expired,
            Loss::Broken(nodes) => Lost::Broken(named(&nodes)),
            Loss::NoQuorum(nodes) => Lost::NoQuorum(named(&nodes)),
        }
    }

    fn causes(&self, failures: &PerNode<Option<Failure>>) -> Vec<NodeError> {
        self.named(failures.iter().filter_map(|(node, failure)| Some((node, failure.as_ref()?.text.clone()))))
    }

    fn named(&self, causes: impl IntoIterator<Item = (NodeId, String)>) -> Vec<NodeError> {
        let name = |node: NodeId| self.client.nodes.get(node.0).map(|node| node.name().to_owned());
        let named = |(node, cause)| Some(NodeError { node: name(node)?, cause });
        causes.into_iter().filter_map(named).collect()
    }
}

fn step<T>(step: impl FnOnce(&mut Context<'_>) -> T) -> T {
    step(&mut Context { now: clock::now(), bits: &mut clock::bits })
}

fn show(hold: &Hold, lease: &Lease) {
    let until = hold.valid_until(clock::mono()).map_or(i64::MIN, Instant::micros);
    lease.valid_until.store(until, Ordering::Release);
}

async fn sleep_until(at: Option<Instant>) {
    match at {
        Some(at) => tokio::time::sleep(clock::until(at).min(CLOCK_CHECK)).await,
        None => std::future::pending().await,
    }
}
