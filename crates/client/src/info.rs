//! Finds out who holds a lock, by combining the replies of all nodes.

use std::time::{Duration, Instant};

use lockfence_quorum::Owner;

use crate::admin::{AtNode, LockState, Mode, merge};
use crate::cause::Cause;
use crate::client::Lockfence;
use crate::driver::sleep;
use crate::error::{Error, NodeError};
use crate::transport::wire::with_hint;

/// How many of a shared lock's holders are compared between the nodes.
const HOLDERS_COMPARED: u64 = 16;

/// How long a node may take, unless the client has a node timeout.
const WITHIN: Duration = Duration::from_secs(1);

/// While the holder is uncertain, the nodes are polled with exponential backoff between these bounds.
const FIRST_PAUSE: Duration = Duration::from_millis(1);
const LONGEST_PAUSE: Duration = Duration::from_millis(20);

/// A snapshot of a held lock, returned by [`Lockfence::info`].
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct LockInfo {
    /// The holder, or the first holder if there are several. `Display` shows its [name](crate::Builder::name).
    pub holder: Owner,
    /// The holder's fencing token.
    pub token: u64,
    /// The time until the holder's lease expires, unless it is renewed.
    pub remaining: Duration,
    /// Whether the lock is exclusive, shared or a semaphore.
    pub mode: Mode,
    /// The number of holders.
    pub holders: u64,
    /// The number of requests in the servers' wait queues.
    pub waiters: u64,
}

impl Lockfence {
    /// Returns who holds the lock `name`, or `None` if nobody does. On a quorum, a holder needs a majority of the nodes.
    ///
    /// The result is a snapshot, and may already be out of date.
    ///
    /// # Errors
    /// * [`Error::NoQuorum`] if too few nodes reply to tell who holds the lock.
    /// * [`Error::RefusedByNodes`] if the servers reject the request permanently, for example for a missing ACL permission.
    pub async fn info(&self, name: impl AsRef<[u8]>) -> Result<Option<LockInfo>, Error> {
        let (name, within) = (name.as_ref(), self.0.config.node_timeout.unwrap_or(WITHIN));
        let admin = self.admin().within(within);
        let mut seen = admin.look(name, HOLDERS_COMPARED).await;
        let (began, mut pause) = (Instant::now(), FIRST_PAUSE);
        loop {
            match judge(&seen, admin.majority())? {
                Verdict::Known(held) => return Ok(held),
                Verdict::Open(failures) if began.elapsed() >= within.min(WITHIN) => {
                    return Err(Error::NoQuorum(failures));
                }
                // A grant or a release may be on its way.
                Verdict::Open(_) => sleep(pause).await,
            }
            pause = LONGEST_PAUSE.min(pause.saturating_mul(2));
            admin.look_again(name, HOLDERS_COMPARED, &mut seen).await;
        }
    }
}

enum Verdict {
    Known(Option<LockInfo>),
    /// Undecided: a holder may have a majority if these failed nodes are counted.
    Open(Vec<NodeError>),
}

fn judge(seen: &[AtNode<Option<LockState>>], majority: usize) -> Result<Verdict, Error> {
    let (mut states, mut failures, mut is_lasting) = (Vec::new(), Vec::new(), true);
    for at in seen {
        match &at.answer {
            Ok(state) => states.push(state),
            Err(no) => {
                is_lasting &= no.lasting;
                let text = with_hint(no.cause.clone(), no.kinds());
                failures.push(NodeError::new(&at.node, Cause { text, ..no.clone().into() }));
            }
        }
    }
    if states.len() < majority {
        return Err(if is_lasting { Error::RefusedByNodes(failures) } else { Error::NoQuorum(failures) });
    }
    let lock = merge(&Vec::from_iter(states.into_iter().flatten()), majority);
    Ok(match lock.leases.first().zip(lock.mode) {
        Some((lease, mode)) if lease.nodes >= majority => Verdict::Known(Some(LockInfo {
            holder: lease.owner.clone(),
            token: lease.token,
            remaining: lease.left,
            mode,
            holders: lock.holders,
            waiters: lock.waiters,
        })),
        Some((lease, _)) if lease.nodes + failures.len() >= majority => Verdict::Open(failures),
        _ => Verdict::Known(None),
    })
}
