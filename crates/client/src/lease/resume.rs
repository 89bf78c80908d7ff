//! Takes over a detached lock under a new owner, so that only the first `resume` of its string gets it.

use std::collections::BTreeMap;
use std::process;
use std::sync::Arc;
use std::time::Duration;

use lockfence_core::clock::Instant;
use lockfence_quorum::{Grant, Outcome, Owner, OwnerId, Resume};

use super::acquire::Caller;
use super::client_state::ClientState;
use super::commands::Manner;
use super::detached::Detached;
use super::holding::Holding;
use super::lock::Lock;
use super::releases::Of;
use super::run::Run;
use super::{life, release};
use crate::clock;
use crate::error::{Error, Lost};
use crate::mutex::Mutex;
use crate::options::Options;
use crate::transport::wire::Owners;

/// The owners that failed calls may have given to their locks, and when those leases have ended. All clients share this,
/// because some applications build a client for each job.
static IN_DOUBT: Mutex<BTreeMap<Key, (NewOwner, Instant)>> = Mutex::new(BTreeMap::new());

/// The PID, which keeps a forked child from using its parent's owner, the lock and the detached owner.
type Key = (u32, Vec<u8>, Owner);

#[derive(Clone)]
struct NewOwner {
    client_name: Arc<str>,
    id: OwnerId,
}

/// One call's exclusive use of a new owner. If it is dropped while the outcome is unknown, a retry gets the same owner.
struct Claim {
    key: Key,
    owner: NewOwner,
    ttl: Duration,
    is_decided: bool,
}

impl Claim {
    fn new(client: &ClientState, detached: &Detached) -> Self {
        let key = (process::id(), detached.name.clone(), detached.owner.clone());
        let owner = match IN_DOUBT.lock().remove(&key) {
            Some((owner, _)) => owner,
            None => NewOwner { client_name: client.config.name.clone(), id: OwnerId(clock::bits()) },
        };
        Self { key, owner, ttl: detached.ttl, is_decided: false }
    }
}

impl Drop for Claim {
    fn drop(&mut self) {
        if self.is_decided {
            return;
        }
        let (mut in_doubt, now) = (IN_DOUBT.lock(), clock::mono());
        in_doubt.retain(|_, (_, ended_at)| now < *ended_at);
        // A stalled server may run the request up to one TTL from now, and the lease then lasts another.
        let ended_at = clock::after(self.ttl.saturating_mul(2));
        in_doubt.entry(self.key.clone()).or_insert((self.owner.clone(), ended_at));
    }
}

/// Unlike an acquire, this releases nothing if it is dropped, because a retry may hold the lock under the same owner.
pub(crate) async fn take_over(client: &Arc<ClientState>, detached: Detached) -> Result<Holding, Error> {
    let mut claim = Claim::new(client, &detached);
    let Detached { name, owner, token, ttl, mode, hold_at_least, .. } = detached;
    let options = Options { mode, hold_at_least, ..Options::try_once().ttl(ttl) };
    let owners = Owners::Resumed { name: claim.owner.client_name.clone(), detached: owner };
    let (lock, owner) = (Lock::new(client, &name, owners, options)?, claim.owner.id);
    let mut holding = life::start(&lock, |lock, caller| live(lock, owner, token, caller)).await;
    claim.is_decided = matches!(holding, Ok(_) | Err(Error::Lost(_)));
    holding.iter_mut().for_each(Holding::claim);
    holding
}

async fn live(lock: Arc<Lock>, owner: OwnerId, token: u64, mut caller: Caller) {
    let (busy, mut run) = (lock.client.busy(), Run::new(&lock, Manner::default(), release::after_attempt));
    let renamed = tokio::select! {
        biased;
        () = caller.closed() => return,
        renamed = rename(&lock, &mut run, owner, token) => renamed,
    };
    match renamed {
        Ok(grant) => life::keep(&lock, grant, run, caller, busy).await,
        Err(error) => drop(caller.send(Err(error))),
    }
}

async fn rename(lock: &Arc<Lock>, run: &mut Run<'_>, owner: OwnerId, token: u64) -> Result<Grant, Error> {
    let mut resume = Resume::start(lock.settings, owner, token, clock::mono());
    let outcome = loop {
        match resume.outcome(clock::mono()) {
            Some(outcome) => break outcome,
            None => run.step(&mut resume).await,
        }
    };
    // Once the round is decided, the detached owner's leases only keep holders from those nodes.
    if matches!(outcome, Outcome::Won(_) | Outcome::Held(_)) && !resume.missed().is_empty() {
        release::after_attempt(lock, OwnerId::DETACHED, &resume.missed());
    }
    match outcome {
        Outcome::Won(grant) => Ok(grant),
        Outcome::Held(_) => {
            // No work has begun here. So the new owner's leases on a minority protect nothing, and neither does the stand-in
            // that it has got from a server that has crashed.
            let _ = release::start(lock, owner, &lock.order, Of::Attempt).await;
            Err(Error::Lost(Lost::Broken(lock.reasons(&resume.refusals()))))
        }
        outcome => Err(lock.error(outcome)),
    }
}
