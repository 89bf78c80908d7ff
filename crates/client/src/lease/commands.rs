//! The protocol's commands, as requests to a node.

use std::sync::atomic::Ordering;
use std::time::Duration;

use futures_util::FutureExt as _;
use futures_util::future::BoxFuture;
use lockfence_core::clock::Instant;
use lockfence_core::ids::Mode;
use lockfence_quorum::{Command, Failure, FailureKind, KEEP_MS, NodeId, OwnerId, Reply};
use redis::Cmd;

use super::lock::Lock;
use super::releases::Of;
use crate::driver::deadline;
use crate::error::{Error, Lost, NodeError};
use crate::transport::request::{Kind, Request, Role};
use crate::transport::wire::{self, Answer, LockRequest};
use crate::{clock, driver};

/// How long after a node has refused `WAITED` it is sent again, because the module may have been upgraded.
const UPGRADED_AFTER_MS: u64 = 60_000;

/// How one state machine's commands are sent.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Manner {
    /// Whether a non-blocking acquire leaves out `WITHINFO`, which costs the server and the client a tenth of their time.
    pub(super) is_brief: bool,
    /// A release lets the lease end at this time, if that is later than now.
    pub(super) stays_until: Option<Instant>,
}

impl Lock {
    /// Sends `command` to `node`. Each kind has a future of its own, so that the common ones stay small and quick to allocate.
    pub(super) fn ask(
        &self,
        node: NodeId,
        command: Command,
        answer_by: Option<Instant>,
        manner: Manner,
    ) -> BoxFuture<'_, Reply> {
        let rest_ms = manner.stays_until.map_or(0, |until| until.left_ms(clock::mono()));
        let encode = if manner.is_brief { LockRequest::brief_command } else { LockRequest::command };
        let waits = matches!(command, Command::Acquire { wait_ms: Some(_), .. });
        let kind = if waits { self.waiting(answer_by) } else { Kind::Plain(self.held_for) };
        let noted = move |reply| self.noted(node, Some(command), reply);
        let parsed = move |answer| noted(wire::reply(command, answer));
        match command {
            Command::Release { owner } if rest_ms > 0 => {
                Box::pin(self.let_stay(node, owner, rest_ms).map(noted))
            }
            Command::Extend { .. } | Command::Resume { .. } => {
                let ttl_ms = self.renews_for_ms.load(Ordering::Relaxed);
                let cmd = LockRequest { ttl_ms, ..self.request.clone() }.command(command);
                Box::pin(self.extend(node, command, cmd).map(noted))
            }
            Command::Acquire { waited_ms: Some(_), .. } => {
                Box::pin(self.send_acquire(kind, node, command, encode).map(parsed))
            }
            _ => {
                let cmd = encode(&self.request, command);
                Box::pin(self.send_as(kind, Role::of(command), node, [cmd]).map(parsed))
            }
        }
    }

    /// Sends a waiting request with `KEEP`. If no connection is free for waiting, it only renews the queue position.
    pub(super) async fn ask_keeping(
        &self,
        node: NodeId,
        command: Command,
        answer_by: Option<Instant>,
    ) -> Reply {
        let keeping =
            |request: &LockRequest, command| request.command(command).arg("KEEP").arg(KEEP_MS).take();
        let answer = self.send_acquire(self.waiting(answer_by), node, command, keeping).await;
        let reply = match (answer, command) {
            (Err(failure), Command::Acquire { owner, min_token, waited_ms, .. })
                if failure.kind == FailureKind::Refused =>
            {
                let poll = Command::Acquire { owner, min_token, wait_ms: None, waited_ms };
                let pass = self.client.polls.enter().await;
                let answer = self.send_acquire(Kind::Plain(self.held_for), node, poll, keeping).await;
                let reply = wire::reply(command, answer);
                drop(pass.and_then(|pass| pass.after(&reply, 1)));
                reply
            }
            (answer, _) => wire::reply(command, answer),
        };
        self.noted(node, Some(command), reply)
    }

    /// Sends `command`, and repeats it without `WAITED` if the node's module refuses that.
    async fn send_acquire(
        &self,
        kind: Kind,
        node: NodeId,
        mut command: Command,
        encode: fn(&LockRequest, Command) -> Cmd,
    ) -> Answer {
        let send = |command| self.send_as(kind, Role::of(command), node, [encode(&self.request, command)]);
        if let Command::Acquire { owner, min_token, wait_ms, waited_ms: Some(_) } = command
            && self.request.mode != Mode::Shared
        {
            let refused_at = &self.node(node).refused_waited_at;
            if refused_at.lock().is_none_or(|at| clock::mono().since_ms(at) >= UPGRADED_AFTER_MS) {
                let answer = send(command).await;
                if !wire::refuses_waited(&answer) {
                    return answer;
                }
                *refused_at.lock() = Some(clock::mono());
            }
            command = Command::Acquire { owner, min_token, wait_ms, waited_ms: None };
        }
        send(command).await
    }

    /// Sends `owner`'s release behind the waiting request, if that has been sent and has no answer.
    pub(super) fn release_behind_wait(&self, owner: OwnerId) {
        let Some(seat) = self.seat.take() else { return };
        // The waiting request must arrive and end first, and its grant may wait for the replicas.
        let within = self.node_timeout().saturating_add(self.node_timeout().max(self.held_for));
        let release = self.request.command(Command::Release { owner });
        // An exit would close the connection. On a quorum it need not wait, because the other nodes still form a majority.
        let delays_exit = (self.settings.nodes == 1)
            .then(|| (self.client.busy(), self.client.releases.begin(&self.request.lock, Of::Attempt)));
        driver::spawn(async move {
            seat.send_last(Request::new([release], Kind::Waiting(within), within)).await;
            drop(delays_exit);
        });
    }

    /// Asks who holds the lock at `node`.
    pub(super) async fn look(&self, node: NodeId) -> Reply {
        let cmd = wire::command_of([b"LOCK.INFO", &*self.request.lock]);
        self.noted(node, None, wire::sole_holder(self.send(node, Role::Other, cmd).await))
    }

    /// Lets the lease at `node` end in `rest_ms`, instead of releasing it.
    async fn let_stay(&self, node: NodeId, owner: OwnerId, rest_ms: u64) -> Reply {
        let extend = Command::Extend { owner, min_token: None };
        let mut reply = self.extend(node, extend, self.request.finish(owner, rest_ms)).await;
        if let Some(minimum_ms) = wire::minimum_ttl_ms(&reply) {
            reply = self.extend(node, extend, self.request.finish(owner, minimum_ms)).await;
        }
        if let Reply::Failed(failure) = &reply
            && failure.kind.is_final()
        {
            let cause =
                failure.clone().prefixed("the work has run, but the lock does not stay for hold_at_least");
            self.refusals_to_stay.lock().push(NodeError::new(self.node(node).name(), cause));
            let lock = self.request.lock.escape_ascii();
            crate::logging::event!(WARN, [lock = lock.to_string(), why = failure.text.clone()], %lock, why, "the lock does not stay for its minimum time");
        }
        reply
    }

    /// Passes a reply on, and notes what it says about an outage of its node.
    fn noted(&self, node: NodeId, command: Option<Command>, reply: Reply) -> Reply {
        if let Some(outages) = self.client.outages.get(node.0) {
            outages.note(self.node(node).name(), command, &reply);
        }
        reply
    }

    /// Sends a renewal. With `min_replicas` or `fsync`, it succeeds only once it is acknowledged.
    async fn extend(&self, node: NodeId, command: Command, cmd: Cmd) -> Reply {
        if !self.client.config.durability.is_asked() {
            return wire::reply(command, self.send(node, Role::of(command), cmd).await);
        }
        let refused = |error: Error| Reply::Failed(Failure::new(FailureKind::Refused, error.to_string()));
        self.extend_durably(command, cmd).await.unwrap_or_else(refused)
    }

    /// Waits until replicas and disk have acknowledged the lease.
    pub(super) async fn acknowledged(&self, owner: OwnerId) -> Result<(), Error> {
        let extend = Command::Extend { owner, min_token: None };
        match self.extend_durably(extend, self.request.command(extend)).await? {
            Reply::Done(true) => Ok(()),
            Reply::Failed(failure) if failure.kind.is_final() => Err(Error::Refused(failure.into())),
            Reply::Failed(failure) => Err(self.failed(&failure)),
            _ => Err(Error::Lost(Lost::Broken(Vec::new()))),
        }
    }

    /// Sends `LOCK.EXTEND` to the only node, and fails unless the required replicas and disk acknowledge it.
    async fn extend_durably(&self, command: Command, cmd: Cmd) -> Result<Reply, Error> {
        let durability = self.client.config.durability;
        let within = durability.within(Duration::from_millis(self.request.ttl_ms));
        let cmds = [cmd].into_iter().chain(durability.waits(within));
        let until = deadline(self.node_timeout().saturating_add(within.saturating_mul(2)));
        durability
            .reply(command, self.send_as(Kind::Durable(until), Role::of(command), NodeId(0), cmds).await)
    }

    pub(super) fn send(&self, node: NodeId, role: Role, cmd: Cmd) -> impl Future<Output = Answer> {
        self.send_as(Kind::Plain(self.held_for), role, node, [cmd])
    }

    fn waiting(&self, answer_by: Option<Instant>) -> Kind {
        Kind::Waiting(answer_by.map_or(Duration::MAX, clock::until).max(self.held_for))
    }

    fn send_as(
        &self,
        kind: Kind,
        role: Role,
        node: NodeId,
        cmds: impl IntoIterator<Item = Cmd>,
    ) -> impl Future<Output = Answer> {
        let request = Request::new(cmds, kind, self.node_timeout()).with_role(role);
        self.node(node).send_with(request, &self.request.lock, Some(&self.seat))
    }
}
