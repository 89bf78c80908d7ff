//! Carries out the effects of a state machine, and collects the replies.

use std::sync::Arc;

use futures_util::future::{AbortHandle, BoxFuture, abortable};
use futures_util::stream::FuturesUnordered;
use futures_util::{FutureExt as _, StreamExt as _};
use lockfence_core::clock::Instant;

use super::link::Link;
use super::release;
use crate::clock;
use crate::quorum::{Action, Command, Context, Effect, Failure, FailureKind, Reply, SendId};

/// One lock's requests that have no answer yet.
pub(super) struct InFlight {
    link: Arc<Link>,
    replies: FuturesUnordered<BoxFuture<'static, (SendId, Reply)>>,
    /// The request that waits in a node's queue.
    wait: Option<AbortHandle>,
}

impl InFlight {
    pub(super) fn new(link: Arc<Link>) -> Self {
        Self { link, replies: FuturesUnordered::new(), wait: None }
    }

    pub(super) fn carry_out(&mut self, effect: Effect) {
        match effect {
            Effect::Send { id, node, command, answer_by } => {
                let link = self.link.clone();
                self.expect(id, command, async move { link.ask(node, command, answer_by).await });
            }
            // This closes its connection.
            Effect::Abandon(_) => self.wait.take().iter().for_each(AbortHandle::abort),
            Effect::Release { owner, nodes } => release::start(&self.link, owner, &nodes, None, None),
        }
    }

    pub(super) fn act(&mut self, action: Action) {
        match action {
            Action::Effect(effect) => self.carry_out(effect),
            Action::Keep { id, node, command, answer_by } => {
                let link = self.link.clone();
                self.expect(id, command, async move { link.ask_keeping(node, command, answer_by).await });
            }
            Action::Look { id, node, answer_by } => {
                let link = self.link.clone();
                self.replies.push(Box::pin(async move { (id, link.look(node, answer_by).await) }));
            }
        }
    }

    fn expect(&mut self, id: SendId, command: Command, reply: impl Future<Output = Reply> + Send + 'static) {
        if matches!(command, Command::Acquire { wait_ms: Some(_), .. }) {
            let (reply, wait) = abortable(Box::pin(reply));
            self.wait = Some(wait);
            let abandoned = |_| Reply::Failed(Failure::new(FailureKind::Unknown, "abandoned"));
            self.replies.push(Box::pin(reply.map(move |reply| (id, reply.unwrap_or_else(abandoned)))));
        } else {
            self.replies.push(Box::pin(reply.map(move |reply| (id, reply))));
        }
    }

    /// The next reply; `None` at the deadline.
    pub(super) async fn next(&mut self, deadline: Option<Instant>) -> Option<(SendId, Reply)> {
        tokio::select! {
            biased;
            Some(reply) = self.replies.next() => Some(reply),
            () = clock::sleep_until(deadline) => None,
        }
    }
}

/// One step of a state machine, with this machine's clocks and random bits.
pub(super) fn step<T>(step: impl FnOnce(&mut Context<'_>) -> T) -> T {
    step(&mut Context { now: clock::now(), bits: &mut clock::bits })
}
