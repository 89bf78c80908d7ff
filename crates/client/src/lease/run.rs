//! The one loop: carries out what a state machine asks for, and gives it the replies and the time.

use std::future::poll_fn;
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::task::{self, Poll};

use futures_util::future::{BoxFuture, MaybeDone};
use lockfence_quorum::{Command, Context, Effect, Machine, NodeId, OwnerId, Reply, SendId};
use smallvec::SmallVec;

use super::commands::Manner;
use super::lock::Lock;
use crate::clock;

/// Starts the release of the leases that a machine gives up.
pub(super) type GiveUp = fn(&Arc<Lock>, OwnerId, &[NodeId]);

/// One lock's requests that have no answer yet. They are sent in the order in which the machine asks for them.
pub(super) struct Run<'l> {
    lock: &'l Arc<Lock>,
    manner: Manner,
    give_up: GiveUp,
    /// There are only a few. `FuturesUnordered` would wake its own task for each.
    open: SmallVec<[Open<'l>; 1]>,
}

struct Open<'l> {
    id: SendId,
    /// Whether it waits in a node's queue.
    waits: bool,
    reply: MaybeDone<BoxFuture<'l, Reply>>,
}

impl<'l> Run<'l> {
    pub(super) fn new(lock: &'l Arc<Lock>, manner: Manner, give_up: GiveUp) -> Self {
        Self { lock, manner, give_up, open: SmallVec::with_capacity(lock.settings.nodes) }
    }

    /// Sends what `machine` asks for, and then gives it the next reply, or the time at its deadline. This is cancel safe.
    pub(super) async fn step(&mut self, machine: &mut impl Machine) {
        self.step_with(machine, |_| {}).await;
    }

    /// As [`Self::step`], and `inspect` sees the reply first.
    pub(super) async fn step_with(&mut self, machine: &mut impl Machine, inspect: impl FnOnce(&Reply)) {
        while let Some(effect) = machine.effect() {
            self.carry_out(effect);
        }
        let mut due = pin!(clock::sleep_until(machine.deadline()));
        let reply = poll_fn(|cx| match self.next_reply(cx) {
            None => due.as_mut().poll(cx).map(|()| None),
            reply => Poll::Ready(reply),
        });
        match reply.await {
            Some((id, reply)) => {
                inspect(&reply);
                now(|cx| machine.on_reply(cx, id, reply));
            }
            None => now(|cx| machine.on_time(cx)),
        }
    }

    pub(super) fn carry_out(&mut self, effect: Effect) {
        let (lock, manner): (&Lock, _) = (self.lock, self.manner);
        let (id, waits, reply): (_, _, BoxFuture<'l, Reply>) = match effect {
            Effect::Send { id, node, command, answer_by } => {
                let waits = matches!(command, Command::Acquire { wait_ms: Some(_), .. });
                (id, waits, lock.ask(node, command, answer_by, manner))
            }
            Effect::Keep { id, node, command, answer_by } => {
                (id, true, Box::pin(lock.ask_keeping(node, command, answer_by)))
            }
            Effect::Look { id, node } => (id, false, Box::pin(lock.look(node))),
            // Dropping the waiting request closes its connection.
            Effect::Abandon(_) => return self.open.retain(|open| !open.waits),
            Effect::Withdraw { id, owner } => {
                lock.release_behind_wait(owner);
                return self.carry_out(Effect::Abandon(id));
            }
            Effect::Release { owner, nodes } => return (self.give_up)(self.lock, owner, &nodes),
        };
        self.open.push(Open { id, waits, reply: MaybeDone::Future(reply) });
    }

    /// Polls every request before it returns a reply, so that all are on their way before the machine can have an outcome.
    fn next_reply(&mut self, cx: &mut task::Context<'_>) -> Option<(SendId, Reply)> {
        let mut first = None;
        for (index, open) in self.open.iter_mut().enumerate() {
            if Pin::new(&mut open.reply).poll(cx).is_ready() {
                first.get_or_insert(index);
            }
        }
        let Open { id, mut reply, .. } = self.open.remove(first?);
        Some((id, Pin::new(&mut reply).take_output()?))
    }
}

/// Calls a state machine with this computer's clocks and random bits.
pub(super) fn now<T>(call: impl FnOnce(&mut Context<'_>) -> T) -> T {
    call(&mut Context { now: clock::now(), bits: &mut clock::bits })
}
