//! The handle of several locks that are held together.

use std::time::Duration;
use std::{fmt, mem};

use futures_util::StreamExt as _;
use futures_util::future::{join_all, try_join_all};
use futures_util::stream::FuturesUnordered;
use lockfence_quorum::Released;

use crate::error::{ConfigError, Error, Lost};
use crate::fence::data::DataServer;
use crate::fence::fenced::Fenced;
use crate::fence::tokens::Tokens;
use crate::fence::transaction::Transaction;
use crate::held::Held;
use crate::observer::Observation;

/// A guard for several locks, returned by [`acquire_all`](crate::Lockfence::acquire_all). Dropping it releases them all.
///
/// The group counts as lost as soon as any of its locks is lost.
#[must_use = "the locks are released as soon as this is dropped"]
pub struct Group {
    locks: Vec<Held>,
    /// Declared after `locks`, so that the releases start before the observer runs.
    pub(crate) observation: Observation,
}

impl Drop for Group {
    fn drop(&mut self) {
        self.end_hold();
    }
}

impl fmt::Debug for Group {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("Group").field(&self.locks).finish()
    }
}

impl Group {
    pub(crate) fn new(locks: Vec<Held>) -> Self {
        Self { locks, observation: Observation::default() }
    }

    /// Returns the locks, sorted by name.
    pub fn locks(&self) -> &[Held] {
        &self.locks
    }

    /// Returns the time until the first lease expires if no further renewal succeeds, or zero if a lock is lost.
    #[must_use]
    pub fn remaining(&self) -> Duration {
        self.locks.iter().map(Held::remaining).min().unwrap_or_default()
    }

    /// Returns `true` if no lease has expired and no loss has been detected. This sends no request.
    #[must_use]
    pub fn is_held(&self) -> bool {
        self.locks.iter().all(Held::is_held)
    }

    /// Waits until any of the locks is lost, and returns the reason. See [`Held::lost`] for the timing.
    pub async fn lost(&self) -> Lost {
        let mut losses: FuturesUnordered<_> = self.locks.iter().map(Held::lost).collect();
        losses.next().await.unwrap_or(Lost::Released)
    }

    /// Renews every lease for one TTL from now.
    ///
    /// # Errors
    /// [`Error::Lost`] if a lock is no longer held, or [`Error::NoQuorum`] if too few nodes renewed a lease.
    pub async fn extend(&self) -> Result<(), Error> {
        try_join_all(self.locks.iter().map(Held::extend)).await.map(drop)
    }

    /// Releases all locks. Returns [`Released::Ended`] only if all of them were still held.
    pub async fn release(mut self) -> Released {
        self.end_hold();
        let all = join_all(mem::take(&mut self.locks).into_iter().map(Held::release)).await;
        let released = [Released::NotHeld, Released::Unconfirmed]
            .into_iter()
            .find(|worst| all.contains(worst))
            .unwrap_or(Released::Ended);
        self.observation.note_release(released);
        released
    }

    /// Releases all locks, ignoring [`hold_at_least`](crate::Options::hold_at_least). Use this if the job could not start.
    pub async fn release_now(self) -> Released {
        for held in &self.locks {
            held.lock().lease.set_stays_until(None);
        }
        self.release().await
    }

    /// The same as [`Self::release`].
    pub async fn release_as_finished(self) -> Released {
        self.release().await
    }

    fn end_hold(&mut self) {
        self.observation.end_hold(|| self.locks.iter().find_map(|held| held.lock().lease.why_not_held()));
    }

    /// Starts a transaction on the lock server. Its commands run only if every lock's token is still valid when you commit.
    pub fn transaction(&self) -> Transaction {
        let each: Result<Vec<Tokens>, Error> = self.locks.iter().map(Held::tokens_here).collect();
        Transaction::new(each.and_then(|each| self.joined(each)))
    }

    /// Protects data on another Redis server, and returns a handle for reading and writing that data.
    ///
    /// This records each lock's token on that server, which rejects the handle's commands if any token is stale.
    ///
    /// # Errors
    /// See [`Held::fence`].
    pub async fn fence(&self, data: impl Into<DataServer>) -> Result<Fenced, Error> {
        let data = data.into();
        self.locks.iter().try_for_each(|held| held.lock().lease.ensure_held())?;
        let fences = try_join_all(self.locks.iter().map(|held| held.fence(&data))).await?;
        self.joined(fences.into_iter().map(|fenced| fenced.tokens)).map(Fenced::by_script)
    }

    fn joined(&self, each: impl IntoIterator<Item = Tokens>) -> Result<Tokens, Error> {
        let mut each = each.into_iter();
        let mut joined = each.next().ok_or(ConfigError::NoLockName)?;
        joined.pairs.extend(each.flat_map(|tokens| tokens.pairs));
        joined.group = self.locks.iter().map(|held| held.lock().clone()).collect();
        Ok(joined)
    }
}
