//! The task behind one lock, until it has the lock. It outlives the program's future, so that the lock is released even if
//! that is dropped.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use tokio::sync::oneshot;
use tracing::Instrument as _;

use super::client_state::Busy;
use super::held::Held;
use super::in_flight::{InFlight, step};
use super::link::Link;
use super::release;
use super::renewal::Renewal;
use crate::clock;
use crate::error::{Error, Lost};
use crate::quorum::{Attempt, Grant, Outcome, OwnerId, Resume, WaitLimit};

/// With waiters for more locks than this, each tries first: requests for free locks then share one connection.
const QUEUED_AT_ONCE_MAX: usize = 16;

/// The pause after a grant whose acknowledgement met an outage.
const OUTAGE_PAUSE: Duration = Duration::from_millis(100);

/// How to get the lock.
#[derive(Clone, Copy)]
pub(crate) enum Start {
    Acquire(WaitLimit),
    Resume { token: u64 },
}

struct Session {
    link: Arc<Link>,
    in_flight: InFlight,
    tell: oneshot::Sender<Result<Held, Error>>,
}

/// Starts a lock's task, and waits until it has the lock.
pub(crate) async fn start(link: Arc<Link>, start: Start) -> Result<Held, Error> {
    let counters = &link.client.counters;
    counters.asked.fetch_add(1, Ordering::Relaxed);
    let span = tracing::debug_span!("lockfence", lock = %link.request.lock.escape_ascii());
    let (tell, result) = oneshot::channel();
    let session = Session { link: link.clone(), in_flight: InFlight::new(link.clone()), tell };
    tokio::spawn(session.run(start).instrument(span));
    let result = result.await.unwrap_or_else(|_| Err(Error::Indeterminate("the runtime ended".to_owned())));
    let counter = if result.is_ok() { &counters.granted } else { &counters.refused };
    counter.fetch_add(1, Ordering::Relaxed);
    result
}

impl Session {
    async fn run(mut self, start: Start) {
        let _busy = Busy::new(&self.link.client);
        let granted = match start {
            Start::Acquire(limit) => self.acquire(limit).await,
            Start::Resume { token } => self.resume(token).await,
        };
        match granted {
            Ok(grant) => {
                tracing::debug!(token = grant.token, "granted");
                let (renewal, held) = Renewal::new(self.link, &grant, self.in_flight);
                // If the program has dropped its future, `held` is dropped here, which releases the lock.
                drop(self.tell.send(Ok(held)));
                renewal.run().await;
            }
            Err(error) => drop(self.tell.send(Err(error))),
        }
    }

    /// Gets a grant that replicas and disk have acknowledged, if they must.
    async fn acquire(&mut self, limit: WaitLimit) -> Result<Grant, Error> {
        loop {
            let grant = self.attempt_in_turn(limit).await?;
            let acknowledged = tokio::select! {
                biased;
                () = self.tell.closed() => Err(abandoned()),
                acknowledged = self.link.acknowledged(grant.owner) => acknowledged,
            };
            let Err(error) = acknowledged else { return Ok(grant) };
            self.release(grant.owner);
            let is_outage = matches!(error, Error::Lost(_) | Error::Indeterminate(_) | Error::NoQuorum(_));
            if !is_outage || limit.left_us(clock::mono()) == 0 {
                return Err(error);
            }
            tokio::time::sleep(OUTAGE_PAUSE).await;
        }
    }

    /// Waits behind this client's other waiters for the lock, and then at the nodes.
    async fn attempt_in_turn(&mut self, limit: WaitLimit) -> Result<Grant, Error> {
        if limit == WaitLimit::None {
            return self.attempt(limit).await;
        }
        let link = self.link.clone();
        let waiter = link.client.queues.join(&link.request.lock);
        let turn = tokio::select! {
            biased;
            () = self.tell.closed() => return Err(abandoned()),
            turn = waiter.turn() => turn,
            () = tokio::time::sleep(Duration::from_micros(limit.left_us(clock::mono()))) => None,
        };
        let left_us = limit.left_us(clock::mono());
        if turn.is_some() && left_us > 0 {
            let is_too_short_to_blame_nodes = left_us < link.settings.node_timeout_us / 4;
            match self.attempt(limit).await {
                Err(Error::Indeterminate(_) | Error::NoQuorum(_)) if is_too_short_to_blame_nodes => {}
                result => return result,
            }
        }
        // The wait has timed out. One try tells who has the lock, or that the nodes are down.
        self.attempt(WaitLimit::None).await.map_err(|error| match error {
            Error::Held { by, .. } => Error::TimedOut { by },
            error => error,
        })
    }

    async fn attempt(&mut self, limit: WaitLimit) -> Result<Grant, Error> {
        // Each attempt numbers its requests from the start, so it must not get the replies of an earlier one.
        self.in_flight = InFlight::new(self.link.clone());
        let Link { client, request, settings, order, options, acks, .. } = &*self.link;
        // A lease that counts from before the wait is shorter, so a renewal must be able to follow at once.
        let queues_at_once = options.renew && acks.is_none() && client.queues.count() <= QUEUED_AT_ONCE_MAX;
        let seen = client.seen.load(Ordering::Relaxed);
        let hints = (settings.nodes > 1).then(|| client.learned.hints(&request.lock));
        let mut attempt = step(|cx| match hints.clone() {
            Some(hints) => Attempt::start_with(*settings, order.clone(), limit, seen, hints, cx),
            None if queues_at_once => Attempt::start_in_queue(*settings, order.clone(), limit, seen, cx),
            None => Attempt::start(*settings, order.clone(), limit, seen, cx),
        });
        let mut refused = None;
        let mut warns_from =
            (limit == WaitLimit::Forever).then(|| clock::after(Duration::from_millis(settings.ttl_ms)));
        let outcome = loop {
            while let Some(action) = attempt.action() {
                self.in_flight.act(action);
            }
            if let Some(outcome) = attempt.outcome() {
                break outcome;
            }
            // A wrong address must not look like a lock that is held.
            if let Some(outage) = attempt.outage()
                && warns_from.take_if(|from| *from <= clock::mono()).is_some()
            {
                let why = self.link.error(outage);
                tracing::warn!(lock = %request.lock.escape_ascii(), %why, "still waiting for the nodes");
            }
            tokio::select! {
                biased;
                () = self.tell.closed() => step(|cx| attempt.cancel(cx)),
                reply = self.in_flight.next(attempt.deadline()) => match reply {
                    Some((id, reply)) => step(|cx| attempt.on_reply(cx, id, reply)),
                    None => step(|cx| attempt.on_time(cx)),
                },
            }
            refused = client.identities.same();
            if refused.is_some() {
                step(|cx| attempt.cancel(cx));
            }
        };
        if hints.is_some_and(|before| before != *attempt.hints()) {
            client.learned.set_hints(&request.lock, attempt.hints());
        }
        match (outcome, refused) {
            (Outcome::Won(grant), None) => {
                client.seen.fetch_max(grant.token, Ordering::Relaxed);
                Ok(grant)
            }
            (Outcome::Won(grant), Some(refused)) => {
                self.release(grant.owner);
                Err(refused.into())
            }
            (outcome, refused) => Err(refused.map_or_else(|| self.link.error(outcome), Error::Config)),
        }
    }

    async fn resume(&mut self, token: u64) -> Result<Grant, Error> {
        // The link writes the other process's owner in place of this one.
        let owner = OwnerId(0);
        let mut resume = Resume::start(self.link.settings, owner, token, clock::mono());
        loop {
            while let Some(effect) = resume.effect() {
                self.in_flight.carry_out(effect);
            }
            match resume.outcome(clock::mono()) {
                Some(Outcome::Won(grant)) => return Ok(grant),
                Some(Outcome::Held(_)) => return Err(Error::Lost(Lost::Broken(Vec::new()))),
                Some(outcome) => return Err(self.link.error(outcome)),
                None => {}
            }
            match self.in_flight.next(Some(resume.deadline())).await {
                Some((id, reply)) => resume.on_reply(clock::mono(), id, reply),
                None => resume.on_time(clock::mono()),
            }
        }
    }

    fn release(&self, owner: OwnerId) {
        release::start(&self.link, owner, &self.link.order, None, None);
    }
}

/// The error of an attempt whose future was dropped. The program never sees it.
fn abandoned() -> Error {
    Error::Refused("the program has dropped the request".to_owned())
}
