//! The same API for programs without an async runtime: each call blocks the thread.
//!
//! ```no_run
//! use std::time::Duration;
//! use lockfence_client::{Error, Options, blocking::Lockfence};
//!
//! fn export() -> Result<(), Error> {
//!     let locks = Lockfence::new(lockfence_client::Lockfence::builder().node("redis://127.0.0.1"))?;
//!     locks.with_lock("lock:export", Options::wait_up_to(Duration::from_secs(60)), |held| {
//!         for part in 0..10 {
//!             if !held.is_held() {
//!                 return; // another client may have begun
//!             }
//!             println!("part {part} under token {}", held.token());
//!         }
//!     })
//! }
//! ```

use std::ops::Deref;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, mpsc};
use std::time::Duration;

use futures_util::future::join_all;
use lockfence_quorum::Released;
use redis::{Cmd, FromRedisValue, ToRedisArgs, Value};
use tokio::runtime::{Handle, Runtime};

use crate::builder::Builder;
use crate::error::{Error, Lost};
use crate::info::LockInfo;
use crate::lock::data::DataServer;
use crate::lock::observer::reporting_after;
use crate::lock::release::own_runtime;
use crate::options::Options;
use crate::stats::Stats;

/// How long dropping a lock, or the last handle, waits for locks that are still being released.
const LINGER: Duration = Duration::from_secs(1);

/// A blocking client, which renews its locks on a background thread. Clones are cheap and share their connections.
///
/// Inside a tokio runtime, call its methods from `spawn_blocking`. You can drop it anywhere.
///
/// Dropping a lock's guard waits up to a second for the release. That wait is skipped if the previous one timed out. Dropping
/// the last clone or guard of a client also waits up to a second for pending releases.
#[derive(Clone, Debug)]
pub struct Lockfence(Arc<Inner>);

#[derive(Debug)]
struct Inner {
    client: crate::Lockfence,
    handle: Handle,
    /// `None` only while this is dropped.
    runtime: Option<Runtime>,
    /// Whether the release of the last dropped lock got no answer. The next drop then does not wait.
    release_has_failed: Arc<AtomicBool>,
}

/// Waits for the release of locks that were dropped just before it. A client in a `static` is never dropped, so nothing else
/// would wait for that when `main` returns.
#[derive(Debug)]
struct Linger {
    locks: Vec<Vec<u8>>,
    inner: Arc<Inner>,
}

/// A guard for a held lock, which is released when the guard is dropped. This is the blocking version of [`crate::Held`].
#[derive(Debug)]
#[must_use = "the lock is released as soon as this is dropped"]
pub struct Held {
    held: crate::Held,
    /// Declared after `held`, so that the release starts before this waits for it.
    _linger: Linger,
    inner: Arc<Inner>,
}

/// A handle for reads and writes that the server rejects if your fencing token is stale. See [`crate::Fenced`].
#[derive(Clone, Debug)]
pub struct Fenced {
    fenced: crate::Fenced,
    inner: Arc<Inner>,
}

/// A guard for several locks, which are released when it is dropped. This is the blocking version of [`crate::Group`].
#[derive(Debug)]
#[must_use = "the locks are released as soon as this is dropped"]
pub struct Group {
    group: crate::Group,
    /// Declared after `group`, so that the releases start before this waits for them.
    _linger: Linger,
    inner: Arc<Inner>,
}

/// A batch of commands that runs only if all of its fencing tokens are valid. See [`crate::Transaction`].
#[derive(Debug)]
#[must_use = "nothing is sent before `commit`"]
pub struct Transaction {
    transaction: crate::Transaction,
    inner: Arc<Inner>,
}

impl Inner {
    fn run<T>(&self, future: impl Future<Output = T>) -> T {
        reporting_after(&self.client.0.observer, || self.handle.block_on(future))
    }
}

impl Drop for Inner {
    fn drop(&mut self) {
        let Some(runtime) = self.runtime.take() else { return };
        // `block_on` would panic on a thread of another runtime.
        let (client, (tell, settled)) = (self.client.clone(), mpsc::channel());
        runtime.spawn(async move { tell.send(client.settled(LINGER).await) });
        let _ = settled.recv_timeout(LINGER);
        runtime.shutdown_background();
    }
}

impl Drop for Linger {
    fn drop(&mut self) {
        let Inner { client, handle, release_has_failed, .. } = &*self.inner;
        self.locks.retain(|lock| client.0.endings.has(lock));
        if self.locks.is_empty() {
            return;
        }
        let blocks = !release_has_failed.load(Ordering::Relaxed);
        let (locks, endings) = (std::mem::take(&mut self.locks), client.0.endings.clone());
        let (has_failed, (tell, ended)) = (release_has_failed.clone(), mpsc::channel());
        // `block_on` would panic on a thread of another runtime.
        handle.spawn(async move {
            let have_ended = join_all(locks.iter().map(|lock| endings.wait(lock, LINGER))).await;
            has_failed.store(have_ended.contains(&false), Ordering::Relaxed);
            tell.send(())
        });
        if blocks && ended.recv_timeout(LINGER).is_err() {
            release_has_failed.store(true, Ordering::Relaxed);
        }
    }
}

impl Lockfence {
    /// Creates a blocking client from a [`Builder`], and starts its background thread.
    ///
    /// # Errors
    /// [`Error::Config`] if a setting is invalid, or [`Error::Refused`] if the thread cannot be started.
    pub fn new(builder: Builder) -> Result<Self, Error> {
        let client = builder.build()?;
        let runtime = own_runtime().map_err(|error| Error::Refused(error.to_string().into()))?;
        let (handle, release_has_failed) = (runtime.handle().clone(), Arc::default());
        Ok(Self(Arc::new(Inner { client, handle, runtime: Some(runtime), release_has_failed })))
    }

    /// Acquires the lock `name`, waiting for as long as `options` allows, and returns a guard that releases it when dropped.
    ///
    /// # Errors
    /// [`Error::Held`] or [`Error::TimedOut`] if the lock is taken. See [`crate::Lockfence::acquire`] for the other errors.
    pub fn acquire(&self, name: impl AsRef<[u8]>, options: Options) -> Result<Held, Error> {
        let held = self.0.run(self.0.client.acquire(name, options))?;
        Ok(self.holding(held))
    }

    /// Acquires all of the named locks, or none of them. See [`crate::Lockfence::acquire_all`] for details and errors.
    pub fn acquire_all(
        &self,
        names: impl IntoIterator<Item = impl AsRef<[u8]>>,
        options: Options,
    ) -> Result<Group, Error> {
        let group = self.0.run(self.0.client.acquire_all(names, options))?;
        Ok(Group { _linger: self.linger(group.locks()), group, inner: self.0.clone() })
    }

    /// Takes over a lock from the string that [`Held::detach`] returned. Give the string to only one process.
    ///
    /// # Errors
    /// [`Error::Lost`] if the lease has already ended. See [`crate::Lockfence::resume`] for the other errors.
    pub fn resume(&self, detached: &str) -> Result<Held, Error> {
        let held = self.0.run(self.0.client.resume(detached))?;
        Ok(self.holding(held))
    }

    /// Returns who holds the lock `name`, or `None` if nobody does. See [`crate::Lockfence::info`] for the errors.
    pub fn info(&self, name: impl AsRef<[u8]>) -> Result<Option<LockInfo>, Error> {
        self.0.run(self.0.client.info(name))
    }

    /// Returns how many locks this client and its clones have requested, acquired, failed to acquire and lost.
    #[must_use]
    pub fn stats(&self) -> Stats {
        self.0.client.stats()
    }

    /// Acquires the lock `name` if it is free, without waiting.
    ///
    /// # Errors
    /// [`Error::Held`] if the lock is taken. See [`crate::Lockfence::acquire`] for the other errors.
    pub fn try_acquire(&self, name: impl AsRef<[u8]>) -> Result<Held, Error> {
        self.acquire(name, Options::try_once())
    }

    /// Acquires the lock `name`, runs `body`, releases the lock and returns the body's result.
    ///
    /// The body is not interrupted if the lock is lost, so long-running work should check [`Held::is_held`] regularly.
    ///
    /// # Errors
    /// The errors of [`Self::acquire`], and [`Error::Lost`] if the body ran but the lock was lost before it was released.
    pub fn with_lock<T>(
        &self,
        name: impl AsRef<[u8]>,
        options: Options,
        body: impl FnOnce(&Held) -> T,
    ) -> Result<T, Error> {
        let held = self.acquire(name, options)?;
        let value = body(&held);
        self.0.run(held.held.release_after_work()).map(|()| value)
    }

    /// Waits up to `within` for all of this client's locks to be released, and returns `false` on a timeout. Drop or release your
    /// guards first.
    #[must_use]
    pub fn settled(&self, within: Duration) -> bool {
        self.0.run(self.0.client.settled(within))
    }

    fn holding(&self, held: crate::Held) -> Held {
        Held { _linger: self.linger([&held]), held, inner: self.0.clone() }
    }

    fn linger<'h>(&self, locks: impl IntoIterator<Item = &'h crate::Held>) -> Linger {
        Linger { locks: locks.into_iter().map(|held| held.name().to_vec()).collect(), inner: self.0.clone() }
    }
}

impl Deref for Held {
    type Target = crate::Held;

    fn deref(&self) -> &crate::Held {
        &self.held
    }
}

impl Held {
    /// Returns the lock's name.
    #[must_use]
    pub fn name(&self) -> &[u8] {
        self.held.name()
    }

    /// Returns the fencing token, which is higher than that of every earlier grant of this lock.
    #[must_use]
    pub const fn token(&self) -> u64 {
        self.held.token()
    }

    /// Returns the time until the lease expires if no further renewal succeeds, or zero if the lock is lost.
    #[must_use]
    pub fn remaining(&self) -> Duration {
        self.held.remaining()
    }

    /// Returns `true` if the lease has not expired and no loss has been detected. This sends no request and never blocks.
    #[must_use]
    pub fn is_held(&self) -> bool {
        self.held.is_held()
    }

    /// Returns why the lock was lost, or `None` if no loss has been detected.
    #[must_use]
    pub fn loss(&self) -> Option<Lost> {
        self.held.loss()
    }

    /// Blocks until the lock is lost, and returns the reason. See [`crate::Held::lost`] for the timing.
    #[must_use]
    pub fn lost(&self) -> Lost {
        self.inner.run(self.held.lost())
    }

    /// Blocks until the lock is lost and returns the reason, or returns `None` once `within` has passed.
    #[must_use]
    pub fn wait_lost(&self, within: Duration) -> Option<Lost> {
        // The timer must be made inside the runtime.
        self.inner.run(async { tokio::time::timeout(within, self.held.lost()).await.ok() })
    }

    /// Protects data on another Redis server, and returns a handle for reading and writing that data.
    ///
    /// This records your token on that server, which then rejects fenced commands from earlier holders.
    ///
    /// Create one [`DataServer`] and reuse it. See [`crate::Held::fence`] for details and errors.
    pub fn fence(&self, data: impl Into<DataServer>) -> Result<Fenced, Error> {
        self.inner.run(self.held.fence(data)).map(|fenced| self.with(fenced))
    }

    /// Protects data on another Redis server like [`Self::fence`], but lets you name the key that records the token. See
    /// [`crate::Held::fence_at`].
    pub fn fence_at(&self, data: impl Into<DataServer>, fence: impl Into<Vec<u8>>) -> Result<Fenced, Error> {
        self.inner.run(self.held.fence_at(data, fence)).map(|fenced| self.with(fenced))
    }

    /// Returns a handle for fenced reads and writes of data on the same server as the lock.
    ///
    /// Returns `None` if the client uses a quorum of servers, which stores only locks.
    #[must_use]
    pub fn fence_here(&self) -> Option<Fenced> {
        self.held.fence_here().map(|fenced| self.with(fenced))
    }

    /// Starts a transaction on the lock server. Its commands run only if the token is still valid when you commit.
    pub fn transaction(&self) -> Transaction {
        Transaction { transaction: self.held.transaction(), inner: self.inner.clone() }
    }

    /// Renews the lease for one TTL from now.
    ///
    /// # Errors
    /// [`Error::Lost`] if the lock is no longer held, or [`Error::NoQuorum`] if too few nodes renewed the lease.
    pub fn extend(&self) -> Result<(), Error> {
        self.inner.run(self.held.extend())
    }

    /// Returns a secret string with which another process can [resume](Lockfence::resume) the lock within one TTL. See
    /// [`crate::Held::detach`] for details and errors.
    pub fn detach(self) -> Result<String, Error> {
        self.inner.run(self.held.detach())
    }

    /// Releases the lock, and returns whether it was still held.
    #[must_use = "it may not have been held any more"]
    pub fn release(self) -> Released {
        self.inner.run(self.held.release())
    }

    /// Releases the lock immediately, ignoring [`Options::hold_at_least`]. Use this if your job could not start, so that another
    /// host can run it.
    #[must_use = "it may not have been held any more"]
    pub fn release_now(self) -> Released {
        self.inner.run(self.held.release_now())
    }

    fn with(&self, fenced: crate::Fenced) -> Fenced {
        Fenced { fenced, inner: self.inner.clone() }
    }
}

impl From<&Lockfence> for DataServer {
    fn from(client: &Lockfence) -> Self {
        (&client.0.client).into()
    }
}

impl Fenced {
    /// Runs `SET key value` if the token is still valid.
    ///
    /// # Errors
    /// [`Error::Fenced`] if the token is stale, and [`Error::Indeterminate`] if the write may or may not have run. See
    /// [`crate::Fenced::write`] for the other errors.
    pub fn write(&self, key: impl ToRedisArgs, value: impl ToRedisArgs) -> Result<(), Error> {
        self.inner.run(self.fenced.write(key, value))
    }

    /// Like [`Self::write`], but the key expires after `expiry`, which must be at least 1 ms.
    ///
    /// # Errors
    /// See [`Self::write`].
    pub fn write_with_expiry(
        &self,
        key: impl ToRedisArgs,
        value: impl ToRedisArgs,
        expiry: Duration,
    ) -> Result<(), Error> {
        self.inner.run(self.fenced.write_with_expiry(key, value, expiry))
    }

    /// Runs `GET key` if the token is still valid, and converts its reply. Ask for an `Option` if the key may not exist.
    ///
    /// # Errors
    /// See [`crate::Fenced::query`].
    pub fn read<T: FromRedisValue>(&self, key: impl ToRedisArgs) -> Result<T, Error> {
        self.inner.run(self.fenced.read(key))
    }

    /// Like [`Self::call`], but converts the reply.
    ///
    /// # Errors
    /// See [`crate::Fenced::query`].
    pub fn query<T: FromRedisValue>(&self, command: &Cmd) -> Result<T, Error> {
        self.inner.run(self.fenced.query(command))
    }

    /// Runs a data command if the token is still valid, and returns its reply. Use this for any read that a later write depends
    /// on.
    ///
    /// # Errors
    /// See [`Self::write`].
    pub fn call(&self, command: &Cmd) -> Result<Value, Error> {
        self.inner.run(self.fenced.call(command))
    }

    /// Starts a transaction. Its commands run only if the token is still valid when you commit.
    pub fn transaction(&self) -> Transaction {
        Transaction { transaction: self.fenced.transaction(), inner: self.inner.clone() }
    }

    /// Asks the server whether the token is still valid, and returns [`Error::Fenced`] if it is not.
    ///
    /// This can succeed after the lease has expired, so call [`Held::extend`] instead before an external side effect.
    pub fn check(&self) -> Result<(), Error> {
        self.inner.run(self.fenced.check())
    }
}

impl Deref for Group {
    type Target = crate::Group;

    fn deref(&self) -> &crate::Group {
        &self.group
    }
}

impl Group {
    /// Blocks until any of the locks is lost, and returns the reason.
    #[must_use]
    pub fn lost(&self) -> Lost {
        self.inner.run(self.group.lost())
    }

    /// Renews every lease for one TTL from now. See [`Held::extend`] for the errors.
    pub fn extend(&self) -> Result<(), Error> {
        self.inner.run(self.group.extend())
    }

    /// Starts a transaction on the lock server. Its commands run only if every lock's token is still valid when you commit.
    pub fn transaction(&self) -> Transaction {
        Transaction { transaction: self.group.transaction(), inner: self.inner.clone() }
    }

    /// Protects data on another Redis server, and returns a handle for reading and writing that data.
    ///
    /// This records each lock's token on that server, which rejects the handle's commands if any token is stale. See
    /// [`crate::Held::fence`] for the errors.
    pub fn fence(&self, data: impl Into<DataServer>) -> Result<Fenced, Error> {
        Ok(Fenced { fenced: self.inner.run(self.group.fence(data))?, inner: self.inner.clone() })
    }

    /// Releases all locks. Returns [`Released::Ended`] only if all of them were still held.
    #[must_use = "they may not have been held any more"]
    pub fn release(self) -> Released {
        self.inner.run(self.group.release())
    }
}

impl Transaction {
    /// Adds a command to the transaction. Nothing is sent until [`Self::commit`].
    pub fn call(self, command: &Cmd) -> Self {
        Self { transaction: self.transaction.call(command), ..self }
    }

    /// Checks the tokens, runs the commands and returns their replies in order.
    ///
    /// # Errors
    /// [`Error::Fenced`] if a token is stale. See [`crate::Transaction::commit`] for what was written after each error.
    pub fn commit(self) -> Result<Vec<Value>, Error> {
        self.inner.run(self.transaction.commit())
    }
}
