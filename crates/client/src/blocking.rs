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
use std::sync::Arc;
use std::time::Duration;

use lockfence_quorum::Released;
use redis::{Cmd, FromRedisValue, ToRedisArgs, Value};

use crate::builder::Builder;
use crate::driver::{Keeper, block_on, timeout};
use crate::error::{Error, Lost};
use crate::fence::data::DataServer;
use crate::info::LockInfo;
use crate::lease::exit;
use crate::options::Options;
use crate::stats::Stats;

/// How long dropping a lock, or the last handle, waits for locks that are still being released.
const LINGER: Duration = Duration::from_secs(1);

/// A blocking client. Clones are cheap and share their connections.
///
/// Inside a tokio runtime, call its methods from `spawn_blocking`. You can drop it anywhere.
///
/// Dropping a lock's guard waits up to a second for the release. That wait is skipped if the previous one timed out. Dropping
/// the last clone or guard of a client also waits up to a second for pending releases.
#[derive(Clone, Debug)]
pub struct Lockfence(Arc<Inner>);

#[derive(Debug)]
struct Inner(crate::Lockfence);

/// Waits for the release of locks that were dropped just before it. A client in a `static` is never dropped, so nothing else
/// would wait for that when `main` returns.
#[derive(Debug)]
struct Linger {
    locks: Vec<Arc<[u8]>>,
    client: Arc<Inner>,
}

/// A guard for a held lock, which is released when the guard is dropped. This is the blocking version of [`crate::Held`].
#[derive(Debug)]
#[must_use = "the lock is released as soon as this is dropped"]
pub struct Held {
    held: crate::Held,
    /// Declared after `held`, so that the release starts before this waits for it.
    _linger: Linger,
}

/// A handle for reads and writes that the server rejects if your fencing token is stale. See [`crate::Fenced`].
#[derive(Clone, Debug)]
pub struct Fenced(crate::Fenced);

/// A guard for several locks, which are released when it is dropped. This is the blocking version of [`crate::Group`].
#[derive(Debug)]
#[must_use = "the locks are released as soon as this is dropped"]
pub struct Group {
    group: crate::Group,
    /// Declared after `group`, so that the releases start before this waits for them.
    _linger: Linger,
}

/// A batch of commands that runs only if all of its fencing tokens are valid. See [`crate::Transaction`].
#[derive(Debug)]
#[must_use = "nothing is sent before `commit`"]
pub struct Transaction(crate::Transaction);

impl Drop for Inner {
    fn drop(&mut self) {
        block_on(self.0.settled(LINGER));
    }
}

impl Drop for Linger {
    fn drop(&mut self) {
        exit::block_for_releases(&self.client.0.0, &self.locks, LINGER);
    }
}

impl Lockfence {
    /// Creates a blocking client from a [`Builder`], and starts the library's background thread.
    ///
    /// # Errors
    /// [`Error::Config`] if a setting is invalid, or [`Error::Refused`] if the thread cannot be started.
    pub fn new(builder: Builder) -> Result<Self, Error> {
        let client = builder.build()?;
        Keeper::current().runtime().map_err(|error| Error::Refused(error.to_string().into()))?;
        Ok(Self(Arc::new(Inner(client))))
    }

    /// Acquires the lock `name`, waiting for as long as `options` allows, and returns a guard that releases it when dropped.
    ///
    /// # Errors
    /// [`Error::Held`] or [`Error::TimedOut`] if the lock is taken. See [`crate::Lockfence::acquire`] for the other errors.
    pub fn acquire(&self, name: impl AsRef<[u8]>, options: Options) -> Result<Held, Error> {
        let held = block_on(self.0.0.acquire(name, options))?;
        Ok(self.holding(held))
    }

    /// Acquires all of the named locks, or none of them. See [`crate::Lockfence::acquire_all`] for details and errors.
    pub fn acquire_all(
        &self,
        names: impl IntoIterator<Item = impl AsRef<[u8]>>,
        options: Options,
    ) -> Result<Group, Error> {
        let group = block_on(self.0.0.acquire_all(names, options))?;
        Ok(Group { _linger: self.linger(group.locks()), group })
    }

    /// Takes over a lock from the string that [`Held::detach`] returned. Only the first `resume` of a string gets the lock.
    ///
    /// # Errors
    /// [`Error::Lost`] if the lease has already ended. See [`crate::Lockfence::resume`] for the other errors.
    pub fn resume(&self, detached: &str) -> Result<Held, Error> {
        let held = block_on(self.0.0.resume(detached))?;
        Ok(self.holding(held))
    }

    /// Returns who holds the lock `name`, or `None` if nobody does. See [`crate::Lockfence::info`] for the errors.
    pub fn info(&self, name: impl AsRef<[u8]>) -> Result<Option<LockInfo>, Error> {
        block_on(self.0.0.info(name))
    }

    /// Returns how many locks this client and its clones have requested, acquired, failed to acquire and lost.
    #[must_use]
    pub fn stats(&self) -> Stats {
        self.0.0.stats()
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
        block_on(held.held.release_after_work()).map(|()| value)
    }

    /// Waits up to `within` for all of this client's locks to be released, and returns `false` on a timeout. Drop or release your
    /// guards first.
    #[must_use]
    pub fn settled(&self, within: Duration) -> bool {
        block_on(self.0.0.settled(within))
    }

    fn holding(&self, held: crate::Held) -> Held {
        Held { _linger: self.linger([&held]), held }
    }

    fn linger<'h>(&self, locks: impl IntoIterator<Item = &'h crate::Held>) -> Linger {
        Linger {
            locks: locks.into_iter().map(|held| held.lock().request.lock.clone()).collect(),
            client: self.0.clone(),
        }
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
        block_on(self.held.lost())
    }

    /// Blocks until the lock is lost and returns the reason, or returns `None` once `within` has passed.
    #[must_use]
    pub fn wait_lost(&self, within: Duration) -> Option<Lost> {
        block_on(timeout(within, self.held.lost()))
    }

    /// Protects data on another Redis server, and returns a handle for reading and writing that data.
    ///
    /// This records your token on that server, which then rejects fenced commands from earlier holders.
    ///
    /// Create one [`DataServer`] and reuse it. See [`crate::Held::fence`] for details and errors.
    pub fn fence(&self, data: impl Into<DataServer>) -> Result<Fenced, Error> {
        block_on(self.held.fence(data)).map(Fenced)
    }

    /// Protects data on another Redis server like [`Self::fence`], but lets you name the key that records the token. See
    /// [`crate::Held::fence_at`].
    pub fn fence_at(&self, data: impl Into<DataServer>, fence: impl Into<Vec<u8>>) -> Result<Fenced, Error> {
        block_on(self.held.fence_at(data, fence)).map(Fenced)
    }

    /// Returns a handle for fenced reads and writes of data on the same server as the lock.
    ///
    /// Returns `None` if the client uses a quorum of servers, which stores only locks.
    #[must_use]
    pub fn fence_here(&self) -> Option<Fenced> {
        self.held.fence_here().map(Fenced)
    }

    /// Starts a transaction on the lock server. Its commands run only if the token is still valid when you commit.
    pub fn transaction(&self) -> Transaction {
        Transaction(self.held.transaction())
    }

    /// Renews the lease for one TTL from now.
    ///
    /// # Errors
    /// [`Error::Lost`] if the lock is no longer held, or [`Error::NoQuorum`] if too few nodes renewed the lease.
    pub fn extend(&self) -> Result<(), Error> {
        block_on(self.held.extend())
    }

    /// Returns a secret string with which another process can [resume](Lockfence::resume) the lock within one TTL. See
    /// [`crate::Held::detach`] for details and errors.
    pub fn detach(self) -> Result<String, Error> {
        block_on(self.held.detach())
    }

    /// Detaches the lock like [`Self::detach`], but keeps it taken for `time`. See [`crate::Held::detach_for`].
    pub fn detach_for(self, time: Duration) -> Result<String, Error> {
        block_on(self.held.detach_for(time))
    }

    /// Releases the lock, and returns whether it was still held.
    #[must_use = "it may not have been held any more"]
    pub fn release(self) -> Released {
        block_on(self.held.release())
    }

    /// Releases the lock immediately, ignoring [`Options::hold_at_least`]. Use this if your job could not start, so that another
    /// host can run it.
    #[must_use = "it may not have been held any more"]
    pub fn release_now(self) -> Released {
        block_on(self.held.release_now())
    }
}

impl From<&Lockfence> for DataServer {
    fn from(client: &Lockfence) -> Self {
        (&client.0.0).into()
    }
}

impl Fenced {
    /// Runs `SET key value` if the token is still valid.
    ///
    /// # Errors
    /// [`Error::Fenced`] if the token is stale, and [`Error::Indeterminate`] if the write may or may not have run. See
    /// [`crate::Fenced::write`] for the other errors.
    pub fn write(&self, key: impl ToRedisArgs, value: impl ToRedisArgs) -> Result<(), Error> {
        block_on(self.0.write(key, value))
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
        block_on(self.0.write_with_expiry(key, value, expiry))
    }

    /// Runs `GET key` if the token is still valid, and converts its reply. Ask for an `Option` if the key may not exist.
    ///
    /// # Errors
    /// See [`crate::Fenced::query`].
    pub fn read<T: FromRedisValue>(&self, key: impl ToRedisArgs) -> Result<T, Error> {
        block_on(self.0.read(key))
    }

    /// Like [`Self::call`], but converts the reply.
    ///
    /// # Errors
    /// See [`crate::Fenced::query`].
    pub fn query<T: FromRedisValue>(&self, command: &Cmd) -> Result<T, Error> {
        block_on(self.0.query(command))
    }

    /// Runs a data command if the token is still valid, and returns its reply. Use this for any read that a later write depends
    /// on.
    ///
    /// # Errors
    /// See [`Self::write`].
    pub fn call(&self, command: &Cmd) -> Result<Value, Error> {
        block_on(self.0.call(command))
    }

    /// Starts a transaction. Its commands run only if the token is still valid when you commit.
    pub fn transaction(&self) -> Transaction {
        Transaction(self.0.transaction())
    }

    /// Asks the server whether the token is still valid, and returns [`Error::Fenced`] if it is not.
    ///
    /// This can succeed after the lease has expired, so call [`Held::extend`] instead before an external side effect.
    pub fn check(&self) -> Result<(), Error> {
        block_on(self.0.check())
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
        block_on(self.group.lost())
    }

    /// Renews every lease for one TTL from now. See [`Held::extend`] for the errors.
    pub fn extend(&self) -> Result<(), Error> {
        block_on(self.group.extend())
    }

    /// Starts a transaction on the lock server. Its commands run only if every lock's token is still valid when you commit.
    pub fn transaction(&self) -> Transaction {
        Transaction(self.group.transaction())
    }

    /// Protects data on another Redis server, and returns a handle for reading and writing that data.
    ///
    /// This records each lock's token on that server, which rejects the handle's commands if any token is stale. See
    /// [`crate::Held::fence`] for the errors.
    pub fn fence(&self, data: impl Into<DataServer>) -> Result<Fenced, Error> {
        block_on(self.group.fence(data)).map(Fenced)
    }

    /// Releases all locks. Returns [`Released::Ended`] only if all of them were still held.
    #[must_use = "they may not have been held any more"]
    pub fn release(self) -> Released {
        block_on(self.group.release())
    }
}

impl Transaction {
    /// Adds a command to the transaction. Nothing is sent until [`Self::commit`].
    pub fn call(self, command: &Cmd) -> Self {
        Self(self.0.call(command))
    }

    /// Checks the tokens, runs the commands and returns their replies in order.
    ///
    /// # Errors
    /// [`Error::Fenced`] if a token is stale. See [`crate::Transaction::commit`] for what was written after each error.
    pub fn commit(self) -> Result<Vec<Value>, Error> {
        block_on(self.0.commit())
    }
}
