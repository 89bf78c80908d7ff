//! Who holds a lock: one answer from those of all nodes.

use std::time::Duration;

use crate::admin::{Holder, LockState, Mode};
use crate::client::Lockfence;
use crate::error::{Error, NodeError};
use crate::owner::Owner;
use crate::transport::wire::with_hint;

/// How many of a shared lock's holders are compared between the nodes.
const HOLDERS_COMPARED: u64 = 16;

/// How long a node may take, unless the client has a node timeout.
const WITHIN: Duration = Duration::from_secs(1);

/// A lock that is held, as [`Lockfence::info`] saw it.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct LockInfo {
    /// The holder; the first of several. It is displayed by its [name](crate::Builder::name).
    pub holder: Owner,
    /// Its fencing token.
    pub token: u64,
    /// How long its lease runs if it is not renewed.
    pub remaining: Duration,
    /// Exclusive, shared, or a semaphore.
    pub mode: Mode,
    /// How many hold the lock.
    pub holders: u64,
    /// How many requests wait at the servers.
    pub waiters: u64,
}

impl Lockfence {
    /// Who holds the lock `name`; `None` if no client has it at a majority of the nodes. The answer may be outdated when it
    /// arrives.
    ///
    /// # Errors
    /// [`Error::NoQuorum`], also if the answer depends on a node that has failed; [`Error::RefusedByNodes`].
    pub async fn info(&self, name: impl AsRef<[u8]>) -> Result<Option<LockInfo>, Error> {
        let admin = self.admin().within(self.0.config.node_timeout.unwrap_or(WITHIN));
        let (mut states, mut failures, mut is_lasting) = (Vec::new(), Vec::new(), true);
        for at in admin.look(name, HOLDERS_COMPARED).await {
            match at.answer {
                Ok(state) => states.push(state),
                Err(no) => {
                    is_lasting &= no.lasting;
                    failures.push(NodeError { node: at.node, cause: with_hint(no.cause) });
                }
            }
        }
        if states.len() < admin.majority() {
            return Err(if is_lasting { Error::RefusedByNodes(failures) } else { Error::NoQuorum(failures) });
        }
        let states: Vec<LockState> = states.into_iter().flatten().collect();
        let held = held_by_majority(&states, admin.majority());
        // The nodes that have failed may complete a holder's majority.
        let others_needed = admin.majority().saturating_sub(failures.len());
        if held.is_none() && !failures.is_empty() && held_by_majority(&states, others_needed).is_some() {
            return Err(Error::NoQuorum(failures));
        }
        Ok(held)
    }
}

fn held_by_majority(states: &[LockState], majority: usize) -> Option<LockInfo> {
    let leases =
        || states.iter().flat_map(|state| state.holder_list.iter().map(move |holder| (state, holder)));
    leases().find_map(|(state, Holder { owner, .. })| {
        let own = || leases().map(|(_, holder)| holder).filter(|holder| holder.owner == *owner);
        Some(LockInfo {
            holder: owner.clone(),
            token: reached_by(majority, own().map(|holder| holder.token))?,
            remaining: reached_by(majority, own().map(|holder| holder.left))?,
            mode: state.mode?,
            holders: state.holders,
            waiters: states.iter().map(|state| state.waiters).sum(),
        })
    })
}

/// The highest value that `count` of the values reach.
fn reached_by<T: Ord>(count: usize, values: impl Iterator<Item = T>) -> Option<T> {
    let mut values: Vec<T> = values.collect();
    values.sort_unstable();
    values.into_iter().nth_back(count.checked_sub(1)?)
}
