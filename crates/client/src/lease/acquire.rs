//! When a lock's task makes an attempt, and when it makes another.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use lockfence_core::clock::Instant;
use lockfence_core::ids::Mode;
use lockfence_quorum::{Attempt, Effect, Grant, Machine as _, Outcome, OwnerId, Plan, Released, WaitLimit};
use tokio::sync::oneshot;

use super::commands::Manner;
use super::gate::Pass;
use super::holding::Holding;
use super::lock::Lock;
use super::queue::Waiter;
use super::release;
use super::releases::Of;
use super::run::{Run, now};
use crate::error::{ConfigError, Error, NodeError};
use crate::options::Wait;
use crate::transport::lookup;
use crate::{clock, driver};

/// The pause before retrying when an outage prevented a grant from being confirmed.
pub(crate) const OUTAGE_PAUSE: Duration = Duration::from_millis(100);

/// If more locks than this have waiters, each waiter starts with a non-blocking request, which needs no connection of its own.
const QUEUED_AT_ONCE_MAX: usize = 16;

/// A waiter that a burst has left less time than this makes a non-blocking attempt. Its deadline would interrupt any other
/// before the reply, and so would that of each waiter behind it.
const ENOUGH_TO_WAIT_US: u64 = 1_000_000;

/// Tells the application whether it has the lock. It is closed once the application has dropped its future.
pub(super) type Caller = oneshot::Sender<Result<Holding, Error>>;

/// A grant, and the requests that slower nodes have not answered.
type Won<'l> = (Grant, Run<'l>);

/// A lock's task until it has the lock.
pub(super) struct Acquire<'l, 'c> {
    lock: &'l Arc<Lock>,
    caller: &'c mut Caller,
}

impl<'l, 'c> Acquire<'l, 'c> {
    pub(super) const fn new(lock: &'l Arc<Lock>, caller: &'c mut Caller) -> Self {
        Self { lock, caller }
    }

    /// Gets a grant that replicas and disk have acknowledged, if they must.
    pub(super) async fn until(&mut self, limit: WaitLimit) -> Result<Won<'l>, Error> {
        loop {
            let won =
                if limit == WaitLimit::None { self.try_once().await } else { self.in_turn(limit).await }?;
            let Err(error) = self.acknowledged(won.0.owner).await else { return Ok(won) };
            let is_outage = matches!(error, Error::Lost(_) | Error::Indeterminate(_) | Error::NoQuorum(_));
            if !is_outage || limit.left_us(clock::mono()) == 0 {
                return Err(error);
            }
            self.lock.note_wait(limit, Some(&error));
            driver::sleep(OUTAGE_PAUSE).await;
        }
    }

    /// Waits for any required acknowledgement from the replicas and disk, and releases the lease if that fails.
    async fn acknowledged(&mut self, owner: OwnerId) -> Result<(), Error> {
        if !self.lock.client.config.durability.is_asked() {
            return Ok(());
        }
        let acknowledged = tokio::select! {
            biased;
            () = self.caller.closed() => Err(abandoned()),
            acknowledged = Box::pin(self.lock.acknowledged(owner)) => acknowledged,
        };
        acknowledged.inspect_err(|_| self.give_back(owner))
    }

    /// Makes a non-blocking attempt, and repeats it while DNS is slow, unless the application set a node timeout or a zero wait.
    async fn try_once(&mut self) -> Result<Won<'l>, Error> {
        let is_patient = self.lock.client.config.node_timeout.is_none() && self.lock.options.wait == Wait::No;
        let until = clock::after(lookup::PATIENCE);
        loop {
            match self.try_past_own_releases().await {
                Err(Error::NoQuorum(nodes))
                    if is_patient && nodes.iter().any(NodeError::is_slow_lookup) && clock::mono() < until => {
                }
                result => return result,
            }
        }
    }

    /// Makes a non-blocking attempt. If a lease that this client is still releasing may have refused it, another follows the
    /// release.
    async fn try_past_own_releases(&mut self) -> Result<Won<'l>, Error> {
        let (releases, name) = (&self.lock.client.releases, &self.lock.request.lock);
        let was_releasing = releases.has(name);
        let result = self.attempt(WaitLimit::None, None).await;
        if !matches!(result, Err(Error::Held { .. })) || !(was_releasing || releases.has(name)) {
            return result;
        }
        // A release pauses for at most one node timeout between its requests, and the next may take as long.
        releases.wait(name, None, self.lock.node_timeout().saturating_mul(2)).await;
        self.attempt(WaitLimit::None, None).await
    }

    /// Waits behind this client's other waiters for the lock, and then at the nodes.
    async fn in_turn(&mut self, limit: WaitLimit) -> Result<Won<'l>, Error> {
        let lock = self.lock;
        let (waiter, mut turn) = lock.join_queue(limit);
        // On a quorum, `WAITED` would let a reader pass a writer at the queue node.
        let reports = turn.is_some() && (lock.request.mode != Mode::Shared || lock.settings.nodes == 1);
        let mut unreported_since = reports.then_some(waiter.joined_at);
        let is_first = loop {
            let Some(invitation) = turn else { break true };
            let is_invited = tokio::select! {
                biased;
                () = self.caller.closed() => return Err(abandoned()),
                invitation = invitation => invitation.is_ok(),
                () = clock::sleep_until(limit.ends_at()) => break false,
            };
            if !is_invited {
                break true;
            }
            let since = unreported_since.replace(clock::mono());
            let result = Box::pin(self.attempt_invited(&waiter, limit, since)).await;
            // A waiter that gave its grant back was not refused, so it must reach the last try.
            let is_over = limit.left_us(clock::mono()) == 0 && !matches!(result, Err(Error::TimedOut { .. }));
            if matches!(result, Ok(_) | Err(Error::RefusedByNodes(_))) || is_over || self.caller.is_closed() {
                return leave(waiter, result);
            }
            turn = Some(waiter.refused());
        };
        while is_first && let left_us @ 1.. = limit.left_us(clock::mono()) {
            let is_too_short_to_blame_nodes = left_us < lock.settings.node_timeout_us / 4;
            match self.attempt(limit, unreported_since.take()).await {
                // A burst made this attempt a non-blocking one.
                Err(Error::Held { .. } | Error::Indeterminate(_) | Error::NoQuorum(_))
                    if limit.left_us(clock::mono()) > 0 => {}
                Err(Error::Indeterminate(_) | Error::NoQuorum(_)) if is_too_short_to_blame_nodes => break,
                // The reply may have been unread at the deadline, because this process is busy with a burst.
                Err(Error::Indeterminate(_) | Error::NoQuorum(_)) if lock.client.is_in_burst() => break,
                // Neither a first try nor a queued request is told why a lock is withheld. The attempt below finds out.
                Err(Error::TimedOut { by: None, .. }) if !self.caller.is_closed() => break,
                result => return leave(waiter, result),
            }
        }
        drop(waiter);
        // The wait has timed out. One try tells who has the lock, or that the nodes are down.
        self.attempt(WaitLimit::None, unreported_since).await.map_err(timed_out)
    }

    /// Makes an invited waiter's non-blocking attempt. It keeps the grant only once all earlier waiters have left the queue.
    async fn attempt_invited(
        &mut self,
        waiter: &Waiter<'_>,
        limit: WaitLimit,
        unreported_since: Option<Instant>,
    ) -> Result<Won<'l>, Error> {
        let is_reader = self.lock.request.mode == Mode::Shared;
        // A reader's whole wait decides whom it passes.
        let since = if is_reader { Some(waiter.joined_at) } else { unreported_since };
        let won = self.attempt(WaitLimit::None, since).await?;
        let keeps = tokio::select! {
            biased;
            () = self.caller.closed() => false,
            // Nothing renews this lease yet, and an earlier waiter's request may have a much longer timeout.
            () = driver::sleep(self.lock.node_timeout()) => false,
            give_back = waiter.granted() => give_back.is_err(),
            // A reader must not time out on a lock that admits it.
            () = clock::sleep_until(limit.ends_at()), if is_reader => true,
        };
        if keeps {
            return Ok(won);
        }
        self.give_back(won.0.owner);
        Err(self.lock.error(Outcome::TimedOut(None)))
    }

    /// Makes one attempt. The caller may have been in the local queue since `waiting_since`.
    async fn attempt(&mut self, limit: WaitLimit, waiting_since: Option<Instant>) -> Result<Won<'l>, Error> {
        let Lock { client, request, settings, order, options, .. } = &**self.lock;
        // Queueing at once counts the lease from before the wait, which shortens it, so a renewal must be able to follow
        // promptly.
        let may_queue_at_once = limit != WaitLimit::None
            && options.renew
            && !client.config.durability.is_asked()
            && client.queues.count() <= QUEUED_AT_ONCE_MAX;
        // The few waiters that may queue at once cannot make a burst.
        let (pass, limit) = if may_queue_at_once { (None, limit) } else { self.enter_gate(limit).await? };
        let (seen, hints) = (client.seen.load(Ordering::Relaxed), client.hints.of(&request.lock));
        let plan =
            Plan { settings: *settings, order: order.clone(), limit, seen, waiting_since, may_queue_at_once };
        let mut attempt = now(|cx| Attempt::start(plan, hints.clone(), cx));
        // A waiter on one node queues after any refusal, so it needs no details. A semaphore's grant tells the free slots.
        let is_brief =
            limit != WaitLimit::None && settings.nodes == 1 && !matches!(request.mode, Mode::Limit(_));
        // Each attempt numbers its requests from the start, so it must not get the replies of an earlier one.
        let mut run = Run::new(self.lock, Manner { is_brief, ..Manner::default() }, release::after_attempt);
        let (outcome, refused) = self.decide(&mut attempt, &mut run, pass, limit).await;
        if hints != *attempt.hints() {
            client.hints.set(&request.lock, attempt.hints());
        }
        match (outcome, refused) {
            (Outcome::Won(grant), None) => {
                client.seen.fetch_max(grant.token, Ordering::Relaxed);
                Ok((grant, run))
            }
            (Outcome::Won(grant), Some(refused)) => {
                self.give_back(grant.owner);
                Err(refused.into())
            }
            (outcome, refused) => Err(refused.map_or_else(|| self.lock.error(outcome), Error::Config)),
        }
    }

    /// Waits for the right to send a first request, and returns the limit that is left for the attempt.
    async fn enter_gate(&mut self, limit: WaitLimit) -> Result<(Option<Pass<'l>>, WaitLimit), Error> {
        let gate = &self.lock.client.attempts;
        let is_delayed = gate.is_full();
        let pass = tokio::select! {
            biased;
            pass = gate.enter() => pass,
            () = self.caller.closed() => return Err(abandoned()),
        };
        let is_late = is_delayed && limit.left_us(clock::mono()) < ENOUGH_TO_WAIT_US;
        Ok((pass, if is_late { WaitLimit::None } else { limit }))
    }

    /// Runs `attempt` to its end. The error says that two nodes have turned out to be one server.
    async fn decide(
        &mut self,
        attempt: &mut Attempt,
        run: &mut Run<'_>,
        mut pass: Option<Pass<'_>>,
        limit: WaitLimit,
    ) -> (Outcome, Option<ConfigError>) {
        let (lock, mut refused) = (self.lock, None);
        let outcome = loop {
            if let Some(outcome) = attempt.outcome() {
                break outcome;
            }
            let mut has_reply = false;
            let step = run.step_with(attempt, |reply| {
                (pass, has_reply) =
                    (pass.take().and_then(|pass| pass.after(reply, lock.settings.majority())), true);
            });
            let is_cancelled = tokio::select! {
                biased;
                () = self.caller.closed() => true,
                () = step => false,
            };
            if has_reply && attempt.deadline().is_some() {
                lock.note_wait(limit, attempt.outage().map(|outage| lock.error(outage)).as_ref());
            }
            refused = lock.client.identities.same();
            if is_cancelled || refused.is_some() {
                now(|cx| attempt.cancel(cx));
            }
        };
        while let Some(effect) = attempt.effect() {
            let Effect::Release { owner, nodes } = effect else {
                run.carry_out(effect);
                continue;
            };
            // If all waiters of a burst left at once, renewals would wait behind their releases.
            let _pending = lock.client.releases.begin(&lock.request.lock, self.leases());
            let pass = if lock.client.is_in_burst() { lock.client.withdrawals.enter().await } else { None };
            let released = release::start(lock, owner, &nodes, self.leases());
            if let Some(pass) = pass
                && released.await == Ok(Released::Unconfirmed)
            {
                pass.stall();
            }
        }
        (outcome, refused)
    }

    /// Whose leases an attempt leaves.
    fn leases(&self) -> Of {
        if self.caller.is_closed() { Of::Caller } else { Of::Attempt }
    }

    fn give_back(&self, owner: OwnerId) {
        drop(release::start(self.lock, owner, &self.lock.order, self.leases()));
    }
}

/// Leaves the local queue with the result of the last attempt.
fn leave<'l>(mut waiter: Waiter<'_>, result: Result<Won<'l>, Error>) -> Result<Won<'l>, Error> {
    if let Ok((grant, _)) = &result {
        waiter.serve(grant.free_slots);
    }
    result.map_err(timed_out)
}

/// Converts the error of a wait's last, non-blocking attempt.
fn timed_out(error: Error) -> Error {
    match error {
        Error::Held { name, by, .. } => Error::TimedOut { name, by },
        error => error,
    }
}

/// The error of an attempt whose future was dropped. The application never sees it.
fn abandoned() -> Error {
    Error::Refused("the application has dropped the request".into())
}
