//! The application's end of a lock's task. Its orders run at once, on the caller's thread.

use std::panic::AssertUnwindSafe;
use std::sync::Arc;

use futures_channel::mpsc;
use lockfence_quorum::{Grant, OwnerId, Released};
use tokio::sync::oneshot;

use super::exit;
use super::lock::Lock;
use super::release::Request;
use super::releases::Of;
use crate::driver::{self, Turn};
use crate::error::{Error, Lost};
use crate::transport::wire::Owners;

/// What the application asks of the task. If the channel closes without a release, the task only stops renewing.
pub(super) enum Order {
    /// Release the lock, or set its lease to expire at the end of its minimum hold time.
    Release(Request),
    Extend(oneshot::Sender<Result<(), Error>>),
}

/// A granted lock. Dropping this releases it.
pub(crate) struct Holding {
    pub(crate) lock: Arc<Lock>,
    pub(crate) owner: OwnerId,
    pub(crate) token: u64,
    /// A panic cannot leave the channel inconsistent, and programs rely on their guards being unwind safe.
    orders: AssertUnwindSafe<mpsc::UnboundedSender<Order>>,
    /// Whether the application has seen the end of a release, or has detached the lock.
    is_over: bool,
    /// A resumed lock is not released until the call has returned it, because a retry may hold it under the same owner.
    is_claimed: bool,
}

impl Holding {
    pub(super) fn new(lock: Arc<Lock>, grant: &Grant, orders: mpsc::UnboundedSender<Order>) -> Self {
        let is_claimed = matches!(lock.request.owners, Owners::Named(_));
        let orders = AssertUnwindSafe(orders);
        Self { lock, owner: grant.owner, token: grant.token, orders, is_over: false, is_claimed }
    }

    pub(super) const fn claim(&mut self) {
        self.is_claimed = true;
    }

    /// In a forked child, this only drops the order, because the lock is the parent's.
    fn order(&self, order: Order) {
        let _runtime = self.lock.runtime.is_none().then(driver::ignore_runtime);
        let _turn = Turn::begin();
        if !self.lock.lease.is_inherited() {
            // After its end, the task takes no orders.
            let _ = self.orders.unbounded_send(order);
        }
    }

    /// Waits until the lock is no longer held.
    pub(crate) fn lost(&self) -> impl Future<Output = Lost> {
        self.lock.lease.ended()
    }

    pub(crate) async fn extend(&self) -> Result<(), Error> {
        let (tell, result) = oneshot::channel();
        self.order(Order::Extend(tell));
        match result.await {
            Ok(result) => result,
            Err(_) => Err(Error::Lost(self.lost().await)),
        }
    }

    /// Makes the drop stop the renewals without a release.
    pub(crate) fn detach(&mut self) -> Result<(), Error> {
        self.lock.lease.detach()?;
        self.is_over = true;
        Ok(())
    }

    pub(crate) async fn release(&mut self) -> Released {
        let (tell, result) = oneshot::channel();
        self.order(Order::Release(Request::new(&self.lock, Of::Caller, Some(tell))));
        let released = result.await.ok();
        // After a loss, the task releases the remaining leases without telling, and the drop must see to the exit.
        self.is_over = released.is_some();
        released.unwrap_or_else(|| {
            self.lock.lease.why_not_held().map_or(Released::Unconfirmed, |_| Released::NotHeld)
        })
    }
}

impl Drop for Holding {
    fn drop(&mut self) {
        if self.is_over || !self.is_claimed {
            return;
        }
        // Only a broken lock may delay the exit for its release. After other losses, the nodes may be unresponsive.
        let may_delay_exit = matches!(self.lock.lease.loss(), None | Some(Lost::Broken(_) | Lost::Released));
        let runtime_has_ended = self.lock.runtime.as_ref().and_then(driver::ended_at).is_some();
        let of = if runtime_has_ended { Of::Exit } else { Of::Caller };
        self.order(Order::Release(Request::new(&self.lock, of, None)));
        if may_delay_exit {
            exit::await_release(&self.lock, exit::RELEASE_WITHIN);
        }
    }
}
