//! Why the nodes have not granted the lock so far.

use lockfence_core::limits;

use crate::cause::CauseKind;
use crate::message::{Contention, Failure, FailureKind, Reply};
use crate::nodes::{NodeId, PerNode};
use crate::outcome::Outcome;
use crate::round::{Ballot, Round};
use crate::settings::Settings;

/// The error text for a node that rejected another node's token as too far ahead.
const BELOW: &str = "granted, but another node's tokens are more than 10 s ahead of its clock, as they are for 20 s after \
                     a start: try again then";

/// Replaces `BELOW` if the gap is too large to be caused by a restart.
const FAR_BELOW: &str = "granted, but another node's tokens are too far ahead of its clock";

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(crate) struct Causes {
    settings: Settings,
    failures: PerNode<Option<Failure>>,
    /// The node whose tokens are far ahead of another's, and by how many seconds.
    far_ahead: Option<(NodeId, u64)>,
    contention: Option<Contention>,
}

impl Causes {
    pub(crate) fn new(settings: Settings) -> Self {
        Self { settings, failures: PerNode::new(settings.nodes, |_| None), far_ahead: None, contention: None }
    }

    pub(crate) fn not_answered_yet(&mut self, node: NodeId) {
        self.failures[node] = Some(Failure::timed_out());
    }

    pub(crate) fn note_reply(&mut self, node: NodeId, reply: &Reply) {
        (self.failures[node], self.contention) = match reply {
            Reply::Failed(failure) => (Some(failure.clone()), None),
            Reply::Taken(contention) => (None, Some(self.as_far_as_proven(contention))),
            _ => (None, self.contention.take()),
        };
    }

    /// Omits the owner from the queue node's refusal if a node is failing and the last round could not establish the holder.
    fn as_far_as_proven(&self, refusal: &Contention) -> Contention {
        let was_in_doubt = self.contention.as_ref().is_some_and(|last| last.owner.is_none());
        let is_in_doubt = was_in_doubt && self.settings.nodes > 1 && self.has_failures();
        Contention { owner: refusal.owner.clone().filter(|_| !is_in_doubt), ..*refusal }
    }

    pub(crate) fn note_round(&mut self, round: &Round) {
        self.far_ahead = far_ahead(round);
        let below = if self.far_ahead.is_some() { FAR_BELOW } else { BELOW };
        let failure = |node| match &round.ballots()[node] {
            Ballot::Failed(failure) => Some(failure.clone()),
            // Prefer an earlier round's failure, which may be more specific than a timeout.
            Ballot::Asked { .. } => self.failures[node].clone().or_else(|| Some(Failure::timed_out())),
            Ballot::Below { .. } => Some(token_gap(below)),
            Ballot::Granted(_) | Ballot::Taken(_) => None,
        };
        self.failures = PerNode::new(self.settings.nodes, failure);
        self.contention = round.contention().or(self.contention.take());
    }

    /// Records an interrupted round, unless an earlier reply has already shown that the lock is held.
    pub(crate) fn note_unfinished(&mut self, round: &Round) {
        if self.contention.is_none() {
            self.note_round(round);
        }
    }

    /// The outcome, if so many nodes refuse permanently that no majority is left.
    pub(crate) fn refused_for_good(&self) -> Option<Outcome> {
        let refusing = self.failures.count(|failure| failure.as_ref().is_some_and(|it| it.kind.is_final()));
        let is_hopeless = self.settings.nodes.saturating_sub(refusing) < self.settings.majority();
        is_hopeless.then(|| self.refused())
    }

    pub(crate) fn refused(&self) -> Outcome {
        Outcome::Refused(self.failures.clone())
    }

    /// Another client has the lock, or too few nodes answer.
    pub(crate) fn outcome(&self, held: impl FnOnce(Option<Contention>) -> Outcome) -> Outcome {
        if self.failures.count(|failure| failure.is_none()) >= self.settings.majority() {
            held(self.contention.clone())
        } else {
            self.no_quorum()
        }
    }

    pub(crate) fn has_failures(&self) -> bool {
        self.failures.count(|failure| failure.is_some()) > 0
    }

    pub(crate) fn no_quorum(&self) -> Outcome {
        let mut failures = self.failures.clone();
        if let Some((node, seconds)) = self.far_ahead {
            let text = format!("its tokens are {seconds} s ahead of another node's: run `lockfence doctor`");
            failures[node] = Some(token_gap(&text));
        }
        Outcome::NoQuorum(failures)
    }
}

fn token_gap(text: &str) -> Failure {
    Failure::new(FailureKind::TooFarAhead, text).because(CauseKind::TokenGap)
}

/// The node whose token another node rejected, and its lead in seconds, if a restart cannot explain that lead.
fn far_ahead(round: &Round) -> Option<(NodeId, u64)> {
    round.ballots().iter().find_map(|(_, ballot)| {
        let Ballot::Below { own, refused } = *ballot else { return None };
        let (node, _) = round.ballots().iter().find(|(_, other)| **other == Ballot::Granted(refused))?;
        let ahead_us = refused.saturating_sub(own);
        (ahead_us > limits::RESTORE_AHEAD_US).then_some((node, ahead_us / 1_000_000))
    })
}
