//! Detects a stray lease: one at the queue node whose owner does not hold the lock, left by a crashed waiter or a lost release.
//! It would block the queue until it expires, although a majority of the nodes is free.

use crate::message::{Contention, Outbox, Reply, SendId};
use crate::nodes::{NodeId, PerNode};
use crate::owner::Owner;
use crate::settings::Settings;

/// A lease is stray once its TTL has dropped this much while a majority reports no lease for its owner. A live waiter that is
/// still gathering a majority is not affected, because each of its rounds renews the lease.
const RUNS_DOWN_MS: u64 = 800;

/// What the latest `LOCK.INFO` shows of a node.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
enum View {
    Nothing,
    Asked(SendId),
    /// Its only holder, or none.
    Holder(Option<Owner>),
    SeveralHolders,
    /// It refuses permanently. Each further request would fill its ACL LOG.
    NotToBeAsked,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(super) struct StrayWatch {
    queue_node: NodeId,
    views: PerNode<View>,
    /// The owner that the queue node's latest refusal named.
    named: Option<Owner>,
    /// What was left of its lease.
    ttl_ms: u64,
    /// The owner that has lacked a majority in every check, and the highest remaining TTL seen for its lease, in ms.
    suspect: Option<(Owner, u64)>,
}

impl StrayWatch {
    pub(super) fn new(nodes: usize, queue_node: NodeId) -> Self {
        let view = if nodes == 1 { View::NotToBeAsked } else { View::Nothing };
        Self {
            queue_node,
            views: PerNode::new(nodes, |_| view.clone()),
            named: None,
            ttl_ms: 0,
            suspect: None,
        }
    }

    /// Asks all nodes about the owner that a refusal names.
    pub(super) fn look(&mut self, settings: &Settings, refusal: &Contention, out: &mut Outbox) {
        if self.denied(settings).is_none() {
            self.suspect = None;
        }
        (self.named, self.ttl_ms) = (refusal.owner.clone(), refusal.ttl_ms);
        for (node, view) in self.views.iter_mut().filter(|(_, view)| **view != View::NotToBeAsked) {
            *view = View::Asked(out.look(node));
        }
    }

    /// Takes a node's reply. Returns the owner of the stray lease, once it is certain.
    pub(super) fn on_look(&mut self, settings: &Settings, id: SendId, reply: &Reply) -> Option<Owner> {
        let (_, view) = self.views.iter_mut().find(|(_, view)| **view == View::Asked(id))?;
        *view = match reply {
            Reply::Taken(contention) => View::Holder(contention.owner.clone()),
            Reply::Done(_) => View::SeveralHolders,
            Reply::Failed(failure) if failure.kind.is_final() => View::NotToBeAsked,
            _ => View::Nothing,
        };
        let denied = self.denied(settings)?.clone();
        self.suspect.take_if(|(suspect, _)| *suspect != denied);
        let (_, most_ms) = self.suspect.get_or_insert_with(|| (denied.clone(), 0));
        *most_ms = self.ttl_ms.max(*most_ms);
        (most_ms.saturating_sub(self.ttl_ms) >= RUNS_DOWN_MS).then_some(denied)
    }

    /// The named owner, if a majority is known to be without its lease.
    fn denied(&self, settings: &Settings) -> Option<&Owner> {
        let denies = |view: &&View| match view {
            View::Holder(holder) => *holder != self.named,
            // Several holders rule out the owner only if the queue node does not have several too, since it may be one of them.
            View::SeveralHolders => matches!(self.views[self.queue_node], View::Holder(_)),
            View::Nothing | View::Asked(_) | View::NotToBeAsked => false,
        };
        self.named.as_ref().filter(|_| self.views.count(denies) >= settings.majority())
    }
}
