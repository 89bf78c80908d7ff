//! Takes over a detached lock under a new owner, so that only the first `resume` of its string gets it.

use std::collections::BTreeMap;
use std::process;
use std::sync::Arc;
use std::time::Duration;

use lockfence_core::clock::Instant;
use lockfence_quorum::{Grant, Machine as _, Outcome, Owner, OwnerId, Resume};
use tokio::sync::oneshot;
use tracing::Instrument as _;

use super::acquisition::Acquisition;
use super::client_state::ClientState;
use super::detached::Detached;
use super::held::Held;
use super::in_flight::{InFlight, step};
use super::release;
use super::renewal::Renewal;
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
    client_name: String,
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
pub(crate) async fn take_over(client: &Arc<ClientState>, detached: Detached) -> Result<Held, Error> {
    crate::logging::write_before_exit();
    let mut claim = Claim::new(client, &detached);
    let Detached { name, owner, token, ttl, mode, hold_at_least, .. } = detached;
    let options = Options { mode, hold_at_least, ..Options::try_once().ttl(ttl) };
    let owners = Owners::Resumed { name: claim.owner.client_name.clone(), detached: owner };
    let acquisition = Acquisition::new(client, &name, owners, options)?;
    let span = tracing::debug_span!("lockfence", lock = %name.escape_ascii());
    let (owner, renaming, (mut tell, result)) = (claim.owner.id, acquisition.clone(), oneshot::channel());
    let task = async move {
        tokio::select! {
            biased;
            () = tell.closed() => {}
            renamed = rename(&renaming, owner, token) => drop(tell.send(renamed)),
        }
    };
    let busy = client.busy.subscribe();
    tokio::spawn(task.instrument(span.clone()));
    let renamed = result.await.unwrap_or_else(|_| Err(Error::Indeterminate("the runtime ended".into())));
    claim.is_decided = matches!(renamed, Ok(_) | Err(Error::Lost(_)));
    let (grant, in_flight) = renamed?;
    let (renewal, held) = Renewal::new(acquisition, &grant, in_flight);
    let task = async move {
        let _busy = busy;
        renewal.run().await;
    };
    tokio::spawn(task.instrument(span));
    Ok(held)
}

/// Returns the grant, and the requests to slower nodes.
async fn rename(
    acquisition: &Arc<Acquisition>,
    owner: OwnerId,
    token: u64,
) -> Result<(Grant, InFlight), Error> {
    let mut in_flight = InFlight::new(acquisition.clone());
    let mut resume = Resume::start(acquisition.settings, owner, token, clock::mono());
    loop {
        while let Some(effect) = resume.effect() {
            in_flight.carry_out(effect);
        }
        let outcome = resume.outcome(clock::mono());
        // Once the round is decided, the detached owner's leases only keep holders from those nodes.
        if matches!(outcome, Some(Outcome::Won(_) | Outcome::Held(_))) && !resume.missed().is_empty() {
            release::start(acquisition, OwnerId::DETACHED, &resume.missed(), None, None);
        }
        match outcome {
            Some(Outcome::Won(grant)) => return Ok((grant, in_flight)),
            Some(Outcome::Held(_)) => {
                // No work has begun here, so the leases on a minority of the nodes protect nothing.
                if acquisition.settings.nodes > 1 {
                    release::start(acquisition, owner, &acquisition.order, None, None);
                }
                return Err(Error::Lost(Lost::Broken(acquisition.reasons(&resume.refusals()))));
            }
            Some(outcome) => return Err(acquisition.error(outcome)),
            None => {}
        }
        match in_flight.next(resume.deadline()).await {
            Some((id, reply)) => step(|cx| resume.on_reply(cx, id, reply)),
            None => step(|cx| resume.on_time(cx)),
        }
    }
}
