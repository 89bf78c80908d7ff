//! The handle of a lock that is held.

use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use lockfence_core::ids::Mode;
use tokio::sync::{mpsc, oneshot};

use super::client_state::{ClientState, Lease};
use super::fenced::{DataServer, Fenced};
use crate::error::{ConfigError, Error, Lost};
use crate::transport::wire::LockRequest;

/// How a release ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Released {
    /// The lock was held until now.
    Ended,
    /// The lock was not held any more.
    NotHeld,
    /// Too few nodes answered. The lock expires with its lease at the latest.
    Unconfirmed,
}

/// A lock that is held. It is renewed in the background, and released when this is dropped.
///
/// A lease alone cannot stop the late write of a program that was paused. The token can, if the server with the data checks
/// it: see [`Self::fence`].
pub struct Held {
    pub(crate) client: Arc<ClientState>,
    pub(crate) request: Arc<LockRequest>,
    pub(crate) token: u64,
    pub(crate) lease: Arc<Lease>,
    /// Dropping this releases the lock.
    pub(crate) release: mpsc::Sender<oneshot::Sender<Released>>,
}

impl fmt::Debug for Held {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Held")
            .field("lock", &self.request.lock.escape_ascii().to_string())
            .field("token", &self.token)
            .field("remaining", &self.remaining())
            .finish_non_exhaustive()
    }
}

impl Held {
    /// The lock's name.
    #[must_use]
    pub fn name(&self) -> &[u8] {
        &self.request.lock
    }

    /// The fencing token: higher than that of every grant before.
    #[must_use]
    pub const fn token(&self) -> u64 {
        self.token
    }

    /// How long you hold the lock if no further renewal succeeds; zero once it is lost. This machine's clock decides, and
    /// goes on while the machine is suspended.
    #[must_use]
    pub fn remaining(&self) -> Duration {
        self.lease.remaining()
    }

    /// Whether you hold the lock right now.
    #[must_use]
    pub fn is_held(&self) -> bool {
        !self.remaining().is_zero()
    }

    /// Waits until the lock is lost, and says why. If it is broken or taken this returns within about a second; if no node
    /// answers, when the lease expires.
    pub async fn lost(&self) -> Lost {
        let mut lost = self.lease.lost.subscribe();
        let reason = tokio::select! {
            biased;
            reason = lost.wait_for(Option::is_some) => reason.ok().and_then(|reason| reason.clone()),
            // The task that renews it has ended with its runtime.
            () = self.release.closed() => None,
        };
        reason.unwrap_or(Lost::Released)
    }

    /// Why the lock is lost, if it is. To decide whether to go on, use [`Self::is_held`]: it notices an expired lease a
    /// moment earlier.
    #[must_use]
    pub fn loss(&self) -> Option<Lost> {
        self.lease.lost.borrow().clone()
    }

    /// Why the lock is not held right now; `None` if it is.
    pub(crate) fn why_not_held(&self) -> Option<Lost> {
        (!self.is_held()).then(|| self.loss().unwrap_or(Lost::Expired))
    }

    /// Releases the lock at all nodes, and returns when a majority has answered. [`Released::Unconfirmed`] also if the
    /// runtime that renewed the lock has ended.
    pub async fn release(self) -> Released {
        let (tell, result) = oneshot::channel();
        if self.release.send(tell).await.is_ok()
            && let Ok(released) = result.await
        {
            return released;
        }
        // The task that renewed the lock has ended: because it was lost, or with its runtime.
        self.why_not_held().map_or(Released::Unconfirmed, |_| Released::NotHeld)
    }

    /// A handle for fenced writes on the server with the data, with the fence `fence:` + the lock's name. This advances the
    /// fence to the lock's token. Once a later holder advances it further, the server rejects writes through this handle.
    ///
    /// # Errors
    /// [`Error::Fenced`] if the fence has already seen a higher token; [`Error::Lost`] if the lock is not held any more;
    /// [`Error::Refused`], [`Error::Indeterminate`];
    /// [`ConfigError::FenceNotExclusive`](crate::ConfigError::FenceNotExclusive) for a lock acquired with
    /// [`shared`](crate::Options::shared) or [`limit`](crate::Options::limit), and
    /// [`ConfigError::DataOnQuorum`](crate::ConfigError::DataOnQuorum).
    pub async fn fence(&self, data: impl Into<DataServer>) -> Result<Fenced, Error> {
        let mut fence = b"fence:".to_vec();
        fence.extend_from_slice(&self.request.lock);
        self.fence_at(data, fence).await
    }

    /// As [`Self::fence`], with a fence of that name. It must not be the lock's name, and on a cluster it must be in the slot
    /// of the data (`fence:{acct:42}` for `{acct:42}:balance`).
    ///
    /// # Errors
    /// As [`Self::fence`].
    pub async fn fence_at(
        &self,
        data: impl Into<DataServer>,
        fence: impl Into<Vec<u8>>,
    ) -> Result<Fenced, Error> {
        if self.request.mode != Mode::Exclusive {
            return Err(ConfigError::FenceNotExclusive { mode: self.request.mode.name() }.into());
        }
        let node = data.into().0?;
        if let Some(lost) = self.why_not_held() {
            // The fence may have been deleted, and a successor's higher token with it.
            return Err(Error::Lost(lost));
        }
        let fenced = Fenced::new(node, fence.into(), self.token, self.client.config.fence_timeout);
        fenced.advance().await?;
        Ok(fenced)
    }

    /// A handle for fenced writes on the lock's own server, with the lock as the fence. `None` on a quorum, whose nodes hold
    /// locks, not data. With [`shared`](crate::Options::shared) and [`limit`](crate::Options::limit) each holder's own token
    /// counts while it holds the lock.
    ///
    /// The data uses connections of its own, so that it does not delay renewals.
    #[must_use]
    pub fn fence_here(&self) -> Option<Fenced> {
        let node = self.client.data()?;
        Some(Fenced::new(node, self.request.lock.clone(), self.token, self.client.config.fence_timeout))
    }
}
