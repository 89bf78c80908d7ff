//! The task behind one lock, while it is held: renews the lease, and carries out the program's orders.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use lockfence_core::clock::{Instant, sooner};
use tokio::sync::{mpsc, oneshot};

use super::held::Held;
use super::in_flight::{InFlight, step};
use super::lease::{Lease, Order};
use super::link::Link;
use super::release;
use crate::clock;
use crate::error::{Error, Lost};
use crate::quorum::{Grant, Hold, OwnerId, Released};

pub(super) struct Renewal {
    link: Arc<Link>,
    owner: OwnerId,
    hold: Hold,
    in_flight: InFlight,
    lease: Arc<Lease>,
    orders: mpsc::UnboundedReceiver<Order>,
    /// The end of `max_hold`.
    gives_up_at: Option<Instant>,
    /// Calls of `extend` that wait for their renewal, and when it began.
    extends: Vec<(Instant, oneshot::Sender<Result<(), Error>>)>,
}

impl Renewal {
    /// The renewal of that grant, and the program's handle for it.
    pub(super) fn new(link: Arc<Link>, grant: &Grant, in_flight: InFlight) -> (Self, Held) {
        let hold = step(|cx| Hold::new(link.settings, grant, link.options.renew, cx));
        let (lease, owner) = (Arc::new(Lease::new()), grant.owner);
        let (sender, orders) = mpsc::unbounded_channel();
        let held =
            Held { link: link.clone(), owner, token: grant.token, lease: lease.clone(), orders: sender };
        link.client.held.fetch_add(1, Ordering::Relaxed);
        let gives_up_at = link.options.max_hold.map(clock::after);
        let mut renewal =
            Self { link, owner, hold, in_flight, lease, orders, gives_up_at, extends: Vec::new() };
        renewal.publish(clock::mono());
        (renewal, held)
    }

    /// Holds the lock until it is lost, released or detached.
    pub(super) async fn run(mut self) {
        loop {
            while let Some(effect) = self.hold.effect() {
                self.in_flight.carry_out(effect);
            }
            if let Some(loss) = self.hold.loss() {
                return self.lose(self.link.lost(loss));
            }
            let now = clock::mono();
            if self.gives_up_at.is_some_and(|at| at <= now) {
                self.lose(Lost::HeldTooLong);
                return self.release(None);
            }
            self.publish(now);
            self.hold.space_checks(self.link.client.held.load(Ordering::Relaxed));
            tokio::select! {
                biased;
                order = self.orders.recv() => match order {
                    Some(Order::Extend(tell)) => self.extend(tell),
                    Some(Order::Detach) => return self.lease.end(Lost::Released),
                    Some(Order::Release(tell)) => return self.end(Some(tell)),
                    Some(Order::ReleaseNow(tell)) => return self.end_now(tell),
                    None => return self.end(None),
                },
                reply = self.in_flight.next(sooner(self.hold.deadline(), self.gives_up_at)) => match reply {
                    Some((id, reply)) => step(|cx| self.hold.on_reply(cx, id, reply)),
                    None => step(|cx| self.hold.on_time(cx)),
                },
            }
        }
    }

    /// Tells the program how long the lease lasts, and how its calls of `extend` ended.
    fn publish(&mut self, now: Instant) {
        let until = self.hold.valid_until(now).and_then(|until| sooner(Some(until), self.gives_up_at));
        self.lease.set_valid_until(until);
        for (began, tell) in std::mem::take(&mut self.extends) {
            match self.hold.extended(began, now) {
                Some(result) => {
                    drop(tell.send(result.map_err(|why| Error::NoQuorum(self.link.reasons(&why)))))
                }
                None => self.extends.push((began, tell)),
            }
        }
    }

    fn extend(&mut self, tell: oneshot::Sender<Result<(), Error>>) {
        step(|cx| {
            self.hold.extend(cx);
            self.extends.push((cx.now.mono, tell));
        });
    }

    fn lose(&self, why: Lost) {
        tracing::warn!(lock = %self.link.request.lock.escape_ascii(), %why, "the lock was lost");
        self.link.client.counters.lost.fetch_add(1, Ordering::Relaxed);
        self.lease.end(why);
    }

    fn end(&self, tell: Option<oneshot::Sender<Released>>) {
        self.lease.end(Lost::Released);
        self.release(tell);
    }

    fn end_now(&self, tell: oneshot::Sender<Released>) {
        self.lease.end(Lost::Released);
        release::start(&self.link, self.owner, &self.link.order, None, Some(tell));
    }

    fn release(&self, tell: Option<oneshot::Sender<Released>>) {
        release::start(&self.link, self.owner, &self.link.order, self.lease.stays_until.get().copied(), tell);
    }
}

impl Drop for Renewal {
    fn drop(&mut self) {
        self.link.client.held.fetch_sub(1, Ordering::Relaxed);
    }
}
