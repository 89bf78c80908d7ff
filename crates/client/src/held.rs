//! The handle of a lock that is held.

use std::fmt;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use lockfence_core::ids::Mode;
use lockfence_quorum::Released;

use crate::error::{ConfigError, Error, Lost};
use crate::fence::data::DataServer;
use crate::fence::fenced::Fenced;
use crate::fence::tokens::{Check, Tokens};
use crate::fence::transaction::Transaction;
use crate::lease::detached::Detached;
use crate::lease::holding::Holding;
use crate::lease::lock::Lock;
use crate::observer::Observation;
use crate::options::{MAX_TIME, check_time};
use crate::transport::node::Node;
use crate::{clock, logging};

/// A guard for a held lock. The lock is renewed in the background, and released when the guard is dropped.
///
/// A lock alone cannot stop a stalled process from writing after its lease has expired. To protect data, read and write it
/// through [`Self::fence_here`] or [`Self::fence`].
#[must_use = "the lock is released as soon as this is dropped"]
pub struct Held {
    /// Dropping this releases the lock.
    pub(crate) holding: Holding,
    /// Declared after `holding`, so that the release starts before the observer runs.
    pub(crate) observation: Observation,
}

impl Drop for Held {
    fn drop(&mut self) {
        self.end_hold();
    }
}

impl fmt::Debug for Held {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Held")
            .field("lock", &self.name().escape_ascii().to_string())
            .field("token", &self.token())
            .field("remaining", &self.remaining())
            .finish_non_exhaustive()
    }
}

impl Held {
    /// Gives a granted lock to the application, and starts its `hold_at_least` period.
    pub(crate) fn new(holding: Holding) -> Self {
        let Lock { lease, options, .. } = &*holding.lock;
        lease.set_stays_until(Some(options.hold_at_least).filter(|time| !time.is_zero()).map(clock::after));
        Self { holding, observation: Observation::default() }
    }

    pub(crate) const fn lock(&self) -> &Arc<Lock> {
        &self.holding.lock
    }

    /// Returns the lock's name.
    #[must_use]
    pub fn name(&self) -> &[u8] {
        self.lock().name()
    }

    /// Returns the fencing token, which is higher than that of every earlier grant of this lock.
    #[must_use]
    pub const fn token(&self) -> u64 {
        self.holding.token
    }

    /// Returns the time until the lease expires if no further renewal succeeds, or zero if the lock is lost.
    ///
    /// This reads the local clock and sends no request. On Linux and macOS, that clock keeps running while the machine is suspended.
    #[must_use]
    pub fn remaining(&self) -> Duration {
        self.lock().lease.remaining()
    }

    /// Returns `true` if the lease has not expired and no loss has been detected. This sends no request and never blocks.
    #[must_use]
    pub fn is_held(&self) -> bool {
        !self.remaining().is_zero()
    }

    /// Waits until the lock is lost, and returns the reason.
    ///
    /// The client notices a broken lock within about a second, or later if it holds more than 1,000 locks. If the servers stop
    /// responding, this returns when the lease expires. Stop your work first, and then drop the guard to release any leases that
    /// remain on the servers.
    ///
    /// Put this call first in a biased `select!`, as below. The other branches are then not polled again once the client knows of
    /// the loss.
    ///
    /// To give the "lock was lost" warning time to reach your log before you exit, this may block its thread for up to 50 ms. It
    /// returns without waiting further if the log is slow or many locks are lost at once.
    ///
    /// # Examples
    /// ```no_run
    /// # async fn serve() {}
    /// # async fn example(held: lockfence_client::Held) {
    /// tokio::select! {
    ///     biased;
    ///     why = held.lost() => eprintln!("stopping: {why}"),
    ///     () = serve() => {}
    /// }
    /// held.release().await;
    /// # }
    /// ```
    pub async fn lost(&self) -> Lost {
        let reason = self.holding.lost().await;
        if let Some(count) = self.lock().lease.logged_at.get() {
            // Yielding here would let a `select!` poll the work that must stop.
            logging::block_briefly_up_to(*count);
        }
        reason
    }

    /// Returns why the lock was lost, or `None` if no loss has been detected.
    ///
    /// To decide whether to continue working, use [`Self::is_held`], which notices an expired lease slightly earlier.
    #[must_use]
    pub fn loss(&self) -> Option<Lost> {
        self.lock().lease.loss()
    }

    /// Renews the lease for one TTL from now.
    ///
    /// Use this with [`without_renewal`](crate::Options::without_renewal), or to confirm that you still hold the lock before an
    /// external side effect.
    ///
    /// # Errors
    /// * [`Error::Lost`] if the lock is no longer held.
    /// * [`Error::NoQuorum`] if too few nodes renewed the lease. The previous lease remains valid until it expires.
    pub async fn extend(&self) -> Result<(), Error> {
        self.holding.extend().await
    }

    /// Returns a string with which another process can take over the lock, using any lockfence library.
    ///
    /// This renews the lease one last time, so the other process must call [`resume`](crate::Lockfence::resume) within one TTL.
    /// Keep the string out of logs, because anyone who has it can release the lock. From now on, this guard's [`Fenced`]
    /// handles and transactions return [`Error::Fenced`].
    ///
    /// # Errors
    /// [`Error::Lost`] or [`Error::NoQuorum`] if the renewal fails. The lock is then released.
    pub async fn detach(self) -> Result<String, Error> {
        let ttl = Duration::from_millis(self.lock().request.ttl_ms);
        self.detach_for(ttl).await
    }

    /// Detaches the lock like [`Self::detach`], but keeps it taken for `time`, if that is longer than its TTL.
    ///
    /// Use this for a job that may wait in a queue. After `resume`, the lock has its own TTL again, so a job that crashes blocks
    /// it only briefly.
    ///
    /// # Errors
    /// The errors of [`Self::detach`], and [`Error::Config`] unless `time` is between 1 ms and 365 days. The lock is then released.
    pub async fn detach_for(mut self, time: Duration) -> Result<String, Error> {
        self.end_hold();
        let detached = self.renew_and_detach(time).await;
        self.observation.note_detach(detached.as_ref().err());
        detached
    }

    async fn renew_and_detach(&mut self, time: Duration) -> Result<String, Error> {
        check_time("the time of a detached lock", Some(time), MAX_TIME)?;
        self.lock().renews_for_ms.fetch_max(clock::micros(time).div_ceil(1000), Ordering::Relaxed);
        self.extend().await?;
        self.holding.detach()?;
        let Lock { request, settings, .. } = &**self.lock();
        let detached = Detached {
            name: request.lock.to_vec(),
            owner: request.owner(self.holding.owner).as_slice().into(),
            token: self.token(),
            ttl: Duration::from_millis(request.ttl_ms),
            mode: request.mode,
            nodes: settings.nodes,
            hold_at_least: self.lock().lease.stays_until().map(clock::until).unwrap_or_default(),
        };
        Ok(detached.encode())
    }

    fn end_hold(&mut self) {
        self.observation.end_hold(|| self.holding.lock.lease.why_not_held());
    }

    /// Releases the lock, and returns whether it was still held. On a quorum, this waits for a majority of the nodes.
    ///
    /// Returns `Released::NotHeld` if the lock was already lost or its lease has expired. Otherwise, returns
    /// [`Released::Unconfirmed`] if too few nodes confirm the release.
    pub async fn release(mut self) -> Released {
        let released = self.end().await;
        // Flush the log, because the application may shut down its logging next.
        logging::written().await;
        released
    }

    /// Releases the lock, and returns an error if it was lost during the work, or if the servers refuse its minimum time.
    pub(crate) async fn release_after_work(mut self) -> Result<(), Error> {
        let loss = self.lock().lease.why_not_held();
        self.observation.end_hold(|| loss.clone());
        let lock = self.lock().clone();
        match (loss, self.release().await) {
            (Some(loss), _) => Err(Error::Lost(loss)),
            // It was broken since the last check.
            (None, Released::NotHeld) => Err(Error::Lost(Lost::Broken(Vec::new()))),
            (None, Released::Ended) => Ok(()),
            (None, Released::Unconfirmed) => {
                let refusals = lock.refusals_to_stay.lock().clone();
                if refusals.is_empty() { Ok(()) } else { Err(Error::RefusedByNodes(refusals)) }
            }
        }
    }

    /// Releases the lock, ignoring [`hold_at_least`](crate::Options::hold_at_least). Use this if the job could not start, so that
    /// another host can run it.
    pub async fn release_now(mut self) -> Released {
        self.lock().lease.set_stays_until(None);
        self.end().await
    }

    async fn end(&mut self) -> Released {
        self.end_hold();
        let released = self.holding.release().await;
        self.observation.note_release(released);
        released
    }

    /// Protects data on another Redis server, and returns a handle for reading and writing that data. Call this before you read
    /// the data.
    ///
    /// It records your token on that server, in a *fence* with the key `fence:<lock name>`. From then on, the server rejects
    /// fenced commands from earlier holders. The key never expires unless you set [`DataServer::fence_expiry`].
    ///
    /// Create one [`DataServer`] and reuse it. If you pass a `&redis::Client`, every call opens a new connection.
    ///
    /// # Errors
    /// * [`Error::Fenced`] if the fence already has a higher token, or [`Error::Lost`] if the lock is no longer held.
    /// * [`Error::Refused`] if the server is unreachable or rejects the command.
    /// * [`Error::Indeterminate`] if the command was not confirmed.
    /// * [`Error::Config`] if the lock is shared or a semaphore, `data` is a quorum, or the expiry is out of range.
    ///
    /// # Examples
    /// ```no_run
    /// # use lockfence_client::{DataServer, Error, Held};
    /// # async fn example(held: &Held, data: DataServer) -> Result<(), Error> {
    /// let fenced = held.fence(&data).await?;
    /// match fenced.write("stock", 5).await {
    ///     Err(Error::Fenced(_)) => eprintln!("a later holder has the lock: nothing was written"),
    ///     written => written?,
    /// }
    /// # Ok(()) }
    /// ```
    pub async fn fence(&self, data: impl Into<DataServer>) -> Result<Fenced, Error> {
        self.fence_at(data, [b"fence:", self.name()].concat()).await
    }

    /// Protects data on another Redis server like [`Self::fence`], but lets you name the key that records the token.
    ///
    /// The key must differ from the lock's name. In a cluster, give it the same hash tag as the data, such as `fence:{acct:42}`
    /// for `{acct:42}:balance`.
    ///
    /// # Errors
    /// See [`Self::fence`].
    pub async fn fence_at(
        &self,
        data: impl Into<DataServer>,
        fence: impl Into<Vec<u8>>,
    ) -> Result<Fenced, Error> {
        if self.lock().request.mode != Mode::Exclusive {
            return Err(ConfigError::FenceNotExclusive { mode: self.lock().request.mode.name() }.into());
        }
        let DataServer { node, expiry } = data.into();
        check_time("the fence's expiry", expiry, MAX_TIME)?;
        let tokens = self.tokens(node?, Check::Fences, fence.into().into());
        // An expired fence has forgotten any higher token and would accept a stale one, so check the lease before and after.
        self.lock().lease.ensure_held()?;
        let fenced = Fenced::advance(tokens, expiry).await?;
        self.lock().lease.ensure_held()?;
        Ok(fenced)
    }

    /// Returns a handle for fenced reads and writes of data on the same server as the lock.
    ///
    /// Returns `None` on a quorum, which stores only locks. Use [`Self::fence`] there.
    ///
    /// The server checks your token against the lock itself, so this also works for shared locks and semaphores. Fenced commands
    /// use a separate connection, so that they do not delay renewals.
    #[must_use]
    pub fn fence_here(&self) -> Option<Fenced> {
        self.tokens_here().ok().map(Fenced::by_module)
    }

    /// Starts a transaction on the lock server. Its commands run only if the token is still valid when you commit.
    ///
    /// On a quorum, call [`Self::fence`] and use [`Fenced::transaction`] instead.
    pub fn transaction(&self) -> Transaction {
        Transaction::new(self.tokens_here())
    }

    pub(crate) fn tokens_here(&self) -> Result<Tokens, Error> {
        Ok(self.tokens(self.lock().client.data()?, Check::Locks, self.lock().request.lock.clone()))
    }

    fn tokens(&self, data: Arc<Node>, check: Check, key: Arc<[u8]>) -> Tokens {
        let lock = self.lock().clone();
        let is_beside_lock =
            lock.client.nodes.iter().any(|node| node.has_key_beside(lock.name(), &data, &key));
        Tokens { data, check, pairs: vec![(key, self.token())], lock, is_beside_lock, group: Vec::new() }
    }
}
