//! The client: nodes, settings, and the ways to acquire a lock.

use std::collections::BTreeSet;
use std::fmt;
use std::sync::Arc;
use std::time::{Duration, Instant};

use crate::driver::timeout;
use crate::error::{ConfigError, Error};
use crate::fence::data::DataServer;
use crate::group::Group;
use crate::held::Held;
use crate::lease::client_state::ClientState;
use crate::lease::detached::Detached;
use crate::lease::{life, resume};
use crate::observer::{Observation, Observer};
use crate::options::Options;
use crate::stats::Stats;
use crate::{gather, logging};

/// A client that acquires locks on one server, a primary monitored by Sentinel, a cluster or a quorum.
///
/// Build one with [`Lockfence::builder`] and clone it. Clones are cheap and share their connections.
#[derive(Clone)]
pub struct Lockfence(
    pub(crate) Arc<ClientState>,
    /// No task has it, so the library's thread never drops it.
    pub(crate) Option<Arc<Observer>>,
);

impl fmt::Debug for Lockfence {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let nodes: Vec<&str> = self.0.nodes.iter().map(|node| node.name()).collect();
        f.debug_struct("Lockfence").field("nodes", &nodes).finish_non_exhaustive()
    }
}

impl From<&Lockfence> for DataServer {
    fn from(client: &Lockfence) -> Self {
        Self { node: client.0.data(), expiry: None }
    }
}

impl Lockfence {
    /// Acquires the lock `name`, and returns a guard that releases it when dropped.
    ///
    /// `options` sets how long to wait. By default, the lock has a TTL of 30 s and is renewed in the background. Locks are not
    /// reentrant. Dropping the future cancels the attempt, and releases the lock if it was already granted.
    ///
    /// Waiters that share a client are served in order, and different clients take turns. There is one exception: when a client's
    /// queue is so long that the first waiter gives up, the waiter with the most time left goes next.
    ///
    /// # Errors
    /// * [`Error::Held`] if the lock is taken and `options` allows no wait, or [`Error::TimedOut`] if the wait times out.
    /// * [`Error::NoQuorum`] or [`Error::Indeterminate`] if the servers are unavailable. You can retry.
    /// * [`Error::RefusedByNodes`] or [`Error::Config`] if the configuration is wrong. Retrying does not help.
    /// * [`Error::Refused`] at once, if the client already has 100,000 acquires under way.
    /// * [`Error::NotDurable`], [`Error::Refused`] or [`Error::Lost`] if the grant could not be confirmed as
    ///   [`min_replicas`](crate::Builder::min_replicas) or [`fsync`](crate::Builder::fsync) requires.
    ///
    /// If a failed attempt was granted a lease, that lease is released in the background, or expires after one TTL.
    ///
    /// The client logs a warning if the call fails because of the servers, if you drop it while they are failing, or if its wait
    /// has kept failing for 5 s. Each cause is logged at most once in ten minutes. A lock that is merely held logs nothing.
    ///
    /// # Examples
    /// ```no_run
    /// # use std::time::Duration;
    /// # use lockfence_client::{Error, Lockfence, Options};
    /// # async fn example(locks: &Lockfence) -> Result<(), Error> {
    /// let held = locks.acquire("lock:report", Options::wait_up_to(Duration::from_secs(60))).await?;
    /// println!("working under token {}", held.token());
    /// held.release().await;
    /// # Ok(()) }
    /// ```
    pub async fn acquire(&self, name: impl AsRef<[u8]>, options: Options) -> Result<Held, Error> {
        let name = name.as_ref();
        let wait = Observation::of_wait(&self.1, [name]);
        let held = life::acquire(&self.0, name, options, options.wait.limit()).await;
        wait.end_wait(held.map(Held::new), |held| &mut held.observation)
    }

    /// Acquires all of the named locks, or none of them. The timeout in `options` covers the whole call.
    ///
    /// The locks are acquired in sorted order, so two such calls cannot deadlock. If one lock is lost while the call waits for
    /// another, the call releases them all and starts again.
    ///
    /// Free locks are requested in batches that double. If a lock is busy, the call releases the later locks of that batch
    /// before it waits. On a quorum, or if `options` allows no wait, it asks for one at a time.
    ///
    /// # Errors
    /// The errors of [`Self::acquire`], and [`Error::Lost`] if a lock is lost and no time is left to start again.
    pub async fn acquire_all(
        &self,
        names: impl IntoIterator<Item = impl AsRef<[u8]>>,
        options: Options,
    ) -> Result<Group, Error> {
        let names: BTreeSet<Vec<u8>> = names.into_iter().map(|name| name.as_ref().to_vec()).collect();
        if names.is_empty() {
            return Err(ConfigError::NoLockName.into());
        }
        let wait = Observation::of_wait(&self.1, &names);
        let group = gather::all(&self.0, &names, options).await;
        wait.end_wait(group, |group| &mut group.observation)
    }

    /// Takes over a lock from the string that [`Held::detach`] returned. The lock keeps its token, and renewal starts again.
    ///
    /// Only the first `resume` of a string gets the lock. It needs version 2.0.0 or later of the module.
    ///
    /// # Errors
    /// * [`Error::Lost`] if the lock was already resumed, or has expired, or was released or broken.
    /// * [`Error::Config`] if the string is damaged, or comes from a client with a different number of nodes.
    /// * [`Error::RefusedByNodes`] if the servers reject the request permanently.
    /// * [`Error::NoQuorum`] or [`Error::Indeterminate`] if the servers are unavailable. Retry in the same process, as
    ///   you also can after dropping the future: the lock may already belong to this process.
    pub async fn resume(&self, detached: &str) -> Result<Held, Error> {
        let detached = Detached::parse(detached)?;
        if detached.nodes != self.0.nodes.len() {
            return Err(ConfigError::DetachedElsewhere {
                taken_on: detached.nodes,
                nodes: self.0.nodes.len(),
            }
            .into());
        }
        let wait = Observation::of_wait(&self.1, [&detached.name]);
        let held = self.0.counted(resume::take_over(&self.0, detached)).await;
        wait.end_wait(held.map(Held::new), |held| &mut held.observation)
    }

    /// Acquires the lock `name` if it is free, without waiting.
    ///
    /// # Errors
    /// [`Error::Held`] if the lock is taken. See [`Self::acquire`] for the other errors.
    pub async fn try_acquire(&self, name: impl AsRef<[u8]>) -> Result<Held, Error> {
        self.acquire(name, Options::try_once()).await
    }

    /// Acquires the lock `name`, runs `body`, releases the lock and returns the body's result.
    ///
    /// If the lock is lost, the body's future is dropped at its current `await`.
    ///
    /// # Errors
    /// The errors of [`Self::acquire`], and [`Error::Lost`] if the lock was lost before it was released. After a loss, the body
    /// may have done some or all of its work, so a SQL transaction in it may or may not have committed.
    ///
    /// It also returns [`Error::RefusedByNodes`] after the body has run, if the servers refuse [`Options::hold_at_least`] at
    /// the release.
    ///
    /// # Examples
    /// ```no_run
    /// # use lockfence_client::{Error, Held, Lockfence, Options};
    /// # async fn build_report(token: u64) -> usize { 0 }
    /// # async fn example(locks: &Lockfence) -> Result<(), Error> {
    /// let work = async |held: &Held| build_report(held.token()).await;
    /// match locks.with_lock("lock:report", Options::wait_forever(), work).await {
    ///     Ok(rows) => println!("{rows} rows"),
    ///     Err(Error::Lost(why)) => eprintln!("the report may be incomplete: {why}"),
    ///     Err(error) => return Err(error),
    /// }
    /// # Ok(()) }
    /// ```
    pub async fn with_lock<T>(
        &self,
        name: impl AsRef<[u8]>,
        options: Options,
        body: impl AsyncFnOnce(&Held) -> T,
    ) -> Result<T, Error> {
        let held = self.acquire(name, options).await?;
        let done = tokio::select! {
            biased;
            lost = held.holding.lost() => Err(Error::Lost(lost)),
            value = body(&held) => Ok(value),
        };
        held.release_after_work().await.and(done)
    }

    /// Waits up to `within` for all of this client's locks to be released, and returns `false` on a timeout.
    ///
    /// Call this before `process::exit`, so that background releases can finish. It releases nothing itself, so drop or release
    /// your guards first. It does not keep waiting for an unresponsive node.
    pub async fn settled(&self, within: Duration) -> bool {
        let began = Instant::now();
        let is_settled = timeout(within, self.0.busy.closed()).await.is_some();
        let _ = timeout(within.saturating_sub(began.elapsed()), logging::written()).await;
        is_settled
    }

    /// Returns how many locks this client and its clones have requested, acquired, failed to acquire and lost.
    #[must_use]
    pub fn stats(&self) -> Stats {
        *self.0.stats.lock()
    }
}
