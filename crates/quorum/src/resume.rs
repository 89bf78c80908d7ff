//! Taking over a lock from another process: one round of renewals that change the owner. It never acquires, so it can be
//! repeated with the same owner after an outage. If the lock is lost, the caller releases that owner's leases.

use crate::machine::Machine;
use lockfence_core::clock::Instant;

use crate::causes::Causes;
use crate::message::{Effect, Failure, Outbox, OwnerId, Reply, SendId};
use crate::nodes::{NodeId, PerNode};
use crate::outcome::Outcome;
use crate::round::{Ballot, Grant, Round, Verdict};
use crate::settings::{Context, Settings};

const GONE: &str =
    "it was already resumed, or it expired or was released or broken, or the server restarted or failed over";

/// The takeover of a detached lock. Run it until it has an [outcome](Self::outcome).
#[derive(Debug)]
pub struct Resume {
    settings: Settings,
    round: Round,
    out: Outbox,
}

impl Resume {
    /// Begins to give the leases of the lock that was won with `token` to `owner`.
    #[must_use]
    pub fn start(settings: Settings, owner: OwnerId, token: u64, now: Instant) -> Self {
        let mut out = Outbox::default();
        Self { settings, round: Round::resume(settings, owner, token, now, &mut out), out }
    }

    /// The reason for each node that has neither the detached owner's lease nor the new owner's.
    pub fn refusals(&self) -> PerNode<Option<Failure>> {
        let is_gone = |node| matches!(self.round.ballots()[node], Ballot::Taken(_));
        PerNode::new(self.settings.nodes, |node| is_gone(node).then(|| Failure::no_lease(GONE)))
    }

    /// The nodes at which the detached owner may still have its lease.
    pub fn missed(&self) -> Vec<NodeId> {
        let is_missed = |ballot: &Ballot| matches!(ballot, Ballot::Asked { .. } | Ballot::Failed(_));
        self.round.ballots().iter().filter(|(_, ballot)| is_missed(ballot)).map(|(node, _)| node).collect()
    }

    /// How it ended, if it has. [`Outcome::Held`] means that the lock is lost.
    pub fn outcome(&self, now: Instant) -> Option<Outcome> {
        match self.round.verdict(now) {
            Verdict::Pending => None,
            Verdict::Won(token) => {
                let grant = self.round.grant(token, self.out.clone());
                Some(Outcome::Won(Grant { tokens_may_be_higher: self.settings.nodes > 1, ..grant }))
            }
            Verdict::Lost => {
                let mut causes = Causes::new(self.settings);
                causes.note_round(&self.round);
                // A node that has failed may have the lease.
                let may_have_lease = self.settings.nodes.saturating_sub(self.round.refusals());
                let is_open = may_have_lease >= self.settings.majority() && causes.has_failures();
                let outcome = if is_open { causes.no_quorum() } else { Outcome::Held(None) };
                Some(causes.refused_for_good().unwrap_or(outcome))
            }
        }
    }
}

impl Machine for Resume {
    fn effect(&mut self) -> Option<Effect> {
        self.out.pop()
    }

    fn deadline(&self) -> Option<Instant> {
        Some(self.round.deadline())
    }

    fn on_reply(&mut self, cx: &mut Context<'_>, id: SendId, reply: Reply) {
        self.round.on_reply(id, reply, cx.mono(), &mut self.out);
    }

    fn on_time(&mut self, cx: &mut Context<'_>) {
        self.round.on_time(cx.mono(), &mut self.out);
    }
}
