//! A lock's life, from the call to the release. One task runs it, and outlives the application's future or guard, so that the
//! lock is released even if that is dropped.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use futures_channel::mpsc;
use futures_util::StreamExt as _;
use lockfence_core::clock::{Instant, sooner};
use lockfence_core::ids::Mode;
use lockfence_quorum::{Context, Grant, Hold, WaitLimit};
use tokio::sync::{oneshot, watch};

use super::acquire::{Acquire, Caller};
use super::client_state::{CALLS_MAX, ClientState};
use super::holding::{Holding, Order};
use super::lock::Lock;
use super::release::Request;
use super::releases::Of;
use super::run::{Run, now};
use super::{exit, minimum_hold, release};
use crate::cause::Cause;
use crate::driver::{self, Promise};
use crate::error::{Error, Lost};
use crate::options::Options;
use crate::transport::wire::Owners;
use crate::{clock, logging};

type Orders = mpsc::UnboundedReceiver<Order>;

/// Gets one lock for the application. The call is counted, and a failure is logged.
pub(crate) async fn acquire(
    client: &Arc<ClientState>,
    name: &[u8],
    options: Options,
    limit: WaitLimit,
) -> Result<Holding, Error> {
    let lock = Lock::new(client, name, Owners::Named(client.config.name.clone()), options)?;
    if limit == WaitLimit::None {
        // A try must not lose to a lock that the application has just given up.
        client.releases.wait(&lock.request.lock, Some(Of::Caller), lock.node_timeout()).await;
    }
    let holding = async {
        let Ok(_permit) = client.calls.try_acquire() else {
            let cause =
                format!("this client already has {CALLS_MAX} acquires under way: start fewer at once");
            return Err(Error::Refused(Cause::passing(cause)));
        };
        minimum_hold::check(ask(&lock, limit).await?).await
    };
    lock.failures.watch(name, client.first_node(), client.counted(holding)).await
}

/// Starts a lock's task, and waits until it has the lock.
pub(crate) async fn ask(lock: &Arc<Lock>, limit: WaitLimit) -> Result<Holding, Error> {
    lock.client.odd_names.check(lock.name()).await;
    start(lock, |lock, caller| live(lock, limit, caller)).await
}

/// Runs `life` as the task of `lock`, and returns what it tells its caller.
pub(super) async fn start<Life: Future<Output = ()> + Send + 'static>(
    lock: &Arc<Lock>,
    life: impl FnOnce(Arc<Lock>, Caller) -> Life,
) -> Result<Holding, Error> {
    logging::write_before_exit();
    driver::Keeper::current().runtime().map_err(|error| Error::Refused(Cause::passing(error.to_string())))?;
    // Declared first, so that it is dropped after the promise has cancelled the attempt.
    let mut if_dropped = exit::IfCancelled(Some(lock));
    let (caller, mut result) = Promise::new();
    driver::spawn(logging::of_lock(lock.name(), life(lock.clone(), caller)));
    let result = (&mut result).await;
    if_dropped.0 = None;
    result.unwrap_or_else(|| Err(Error::Indeterminate("the lock's task has failed".into())))
}

async fn live(lock: Arc<Lock>, limit: WaitLimit, mut caller: Caller) {
    let busy = lock.client.busy();
    match Acquire::new(&lock, &mut caller).until(limit).await {
        Ok((grant, run)) => {
            if lock.request.mode == Mode::Shared {
                // The readers that this grant has invited must ask before its release, which would let a writer in.
                driver::yield_now().await;
            }
            keep(&lock, grant, run, caller, busy).await;
        }
        Err(error) => drop(caller.send(Err(error))),
    }
}

/// Gives `grant` to the caller, renews it, and releases it. `run` has the requests to slower nodes.
pub(super) async fn keep<'l>(
    lock: &'l Arc<Lock>,
    grant: Grant,
    run: Run<'l>,
    caller: Caller,
    mut busy: watch::Receiver<()>,
) {
    logging::event!(DEBUG, [token = grant.token], token, "granted");
    let (mut renewal, (sender, mut orders)) = (Renewal::new(lock, &grant, run), mpsc::unbounded());
    let _if_panicked = EndsLease(lock);
    // If the application has dropped its future, this drops the `Holding`, which orders the release.
    drop(caller.send(Ok(Holding::new(lock.clone(), &grant, sender))));
    let end = renewal.hold(&mut orders).await;
    // No renewal follows the release.
    drop(renewal);
    let request = match end {
        End::Released(request) => request,
        End::Detached => return,
        End::Lost(Lost::HeldTooLong) => {
            let request = Request::new(lock, Of::Caller, None);
            lose(lock, Lost::HeldTooLong);
            request
        }
        // The remaining leases stay until the guard is dropped, so that they exclude others while the work stops.
        End::Lost(why) => {
            lose(lock, why);
            drop(busy);
            let Some(mut request) = release_order(&mut orders).await else { return };
            // The caller has its answer already.
            (busy, request.tell) = (lock.client.busy(), None);
            request
        }
    };
    lock.lease.end(Lost::Released);
    drop(orders);
    release::run(lock, grant.owner, &lock.order, request, busy).await;
}

async fn release_order(orders: &mut Orders) -> Option<Request> {
    loop {
        if let Order::Release(request) = orders.next().await? {
            return Some(request);
        }
    }
}

fn lose(lock: &Lock, why: Lost) {
    let name = lock.name().escape_ascii();
    logging::event!(WARN, [lock = name.to_string(), why = why.clone()], %lock, %why, "the lock was lost");
    lock.lease.logged_at.get_or_init(logging::count);
    lock.client.count(|stats| &mut stats.lost);
    lock.lease.end(why);
}

/// Tells the application that nothing renews its lock, if the task ends without another reason.
struct EndsLease<'l>(&'l Lock);

impl Drop for EndsLease<'_> {
    fn drop(&mut self) {
        self.0.lease.end(Lost::Expired);
    }
}

/// How a hold ends.
enum End {
    Released(Request),
    Detached,
    Lost(Lost),
}

/// A lock while it is held.
struct Renewal<'l> {
    lock: &'l Lock,
    hold: Hold,
    run: Run<'l>,
    /// The end of `max_hold`.
    gives_up_at: Option<Instant>,
    /// Calls of `extend` that wait for their renewal, and when it began.
    extends: Vec<(Instant, oneshot::Sender<Result<(), Error>>)>,
}

impl<'l> Renewal<'l> {
    fn new(lock: &'l Lock, grant: &Grant, run: Run<'l>) -> Self {
        // The first renewal's jitter needs no secret bits, and a short lock should not pay a system call for them.
        let mut cx = Context { now: clock::now(), bits: &mut || grant.owner.0 };
        let hold = Hold::new(lock.settings, grant, lock.options.renew, &mut cx);
        logging::limit_blocking_for(lock.settings.ttl_ms);
        lock.client.held.fetch_add(1, Ordering::Relaxed);
        let gives_up_at = lock.options.max_hold.map(clock::after);
        let mut renewal = Self { lock, hold, run, gives_up_at, extends: Vec::new() };
        renewal.publish(cx.now.mono);
        renewal
    }

    /// Renews the lease, and carries out the application's orders.
    async fn hold(&mut self, orders: &mut Orders) -> End {
        loop {
            self.hold.space_checks(self.lock.client.held.load(Ordering::Relaxed));
            tokio::select! {
                biased;
                order = orders.next() => match order {
                    Some(Order::Extend(tell)) => self.extend(tell),
                    Some(Order::Release(request)) => return End::Released(request),
                    None => return End::Detached,
                },
                () = self.run.step(&mut self.hold) => {}
                () = clock::sleep_until(self.gives_up_at) => {}
            }
            if let Some(loss) = self.hold.loss() {
                return End::Lost(self.lock.lost(loss));
            }
            let now = clock::mono();
            if self.gives_up_at.is_some_and(|at| at <= now) {
                return End::Lost(Lost::HeldTooLong);
            }
            self.publish(now);
        }
    }

    fn extend(&mut self, tell: oneshot::Sender<Result<(), Error>>) {
        now(|cx| {
            self.hold.extend(cx);
            self.extends.push((cx.now.mono, tell));
        });
    }

    /// Tells the application how long the lease lasts, and how its calls of `extend` ended.
    fn publish(&mut self, now: Instant) {
        let until = self.hold.valid_until(now).and_then(|until| sooner(Some(until), self.gives_up_at));
        let expiry = match until {
            Some(_) if until == self.gives_up_at => Some(Lost::HeldTooLong),
            _ => self.hold.looming_loss(now).map(|loss| self.lock.lost(loss)),
        };
        self.lock.lease.set_validity(until, expiry);
        for (began, tell) in std::mem::take(&mut self.extends) {
            match self.hold.extended(began, now) {
                Some(result) => {
                    drop(tell.send(result.map_err(|why| Error::NoQuorum(self.lock.reasons(&why)))))
                }
                None => self.extends.push((began, tell)),
            }
        }
    }
}

impl Drop for Renewal<'_> {
    fn drop(&mut self) {
        self.lock.client.held.fetch_sub(1, Ordering::Relaxed);
    }
}
