//! Taking over a lock from another process: one round of renewals. It never acquires or releases, so it can be repeated
//! after an outage. If the lock is lost, the caller releases the remaining leases.

use lockfence_core::clock::Instant;

use super::causes::Causes;
use super::message::{Effect, Outbox, OwnerId, Reply, SendId};
use super::outcome::Outcome;
use super::round::{Grant, Round, Verdict};
use super::settings::Settings;

#[derive(Debug)]
pub(crate) struct Resume {
    settings: Settings,
    round: Round,
    out: Outbox,
}

impl Resume {
    pub(crate) fn start(settings: Settings, owner: OwnerId, token: u64, now: Instant) -> Self {
        let mut out = Outbox::default();
        Self { settings, round: Round::resume(settings, owner, token, now, &mut out), out }
    }

    pub(crate) fn effect(&mut self) -> Option<Effect> {
        self.out.pop()
    }

    pub(crate) fn deadline(&self) -> Instant {
        self.round.deadline()
    }

    pub(crate) fn on_reply(&mut self, now: Instant, id: SendId, reply: Reply) {
        self.round.on_reply(id, reply, now, &mut self.out);
    }

    pub(crate) fn on_time(&mut self, now: Instant) {
        self.round.on_time(now, &mut self.out);
    }

    /// How it ended, if it has. [`Outcome::Held`] means that the lock is lost.
    pub(crate) fn outcome(&self, now: Instant) -> Option<Outcome> {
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
