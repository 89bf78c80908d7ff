//! One round: sends ACQUIRE to all nodes under one owner, and then brings a majority of them to the same token, T.
//!
//! Usually all nodes answer with the token `MINTOKEN`, and the round is won when a majority did. Otherwise T is the
//! lowest token that a majority can reach: nodes below it are raised to T with EXTEND, which acts on a live lease only.
//! The round is won when a majority has exactly the token T: a node with a higher one may have given T to a rival.
//!
//! After restarts a node may refuse T as too far ahead. T is then chosen again without that node. Higher tokens count only
//! if no token is within reach of a majority.
//!
//! A round counts only replies to its own requests: a lease that began before [`Round::started`] proves nothing.

use lockfence_core::clock::Instant;
use lockfence_core::ids::Mode;
use lockfence_core::limits;
use smallvec::SmallVec;

use crate::message::{Command, Contention, Failure, FailureKind, Outbox, OwnerId, Reply, SendId};
use crate::nodes::{NodeId, PerNode};
use crate::owner::Owner;
use crate::settings::Settings;

/// The state of a round.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(crate) enum Verdict {
    Pending,
    /// A majority has this token.
    Won(u64),
    Lost,
}

/// The latest answer of one node.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(crate) enum Ballot {
    Asked {
        id: SendId,
        question: Question,
    },
    /// Granted, with that token.
    Granted(u64),
    /// Granted with the token `own`, but `refused` is too far ahead of this node's clock. The lease still keeps others out.
    Below {
        own: u64,
        refused: u64,
    },
    /// Another client has the lock, or this owner's lease is lost.
    Taken(Contention),
    Failed(Failure),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(crate) enum Question {
    /// ACQUIRE with `MINTOKEN`.
    Grant,
    /// ACQUIRE without `MINTOKEN`, after the node rejected that token as too far ahead of its clock.
    GrantAnyToken,
    /// EXTEND from the node's token to T.
    Raise { own: u64, to: u64 },
    /// EXTEND of a lease that another process took.
    Resume,
    /// The same without `MINTOKEN`. A node that cannot reach the token still keeps others out.
    ResumeAnyToken,
}

impl Ballot {
    /// The token of the owner's lease at this node.
    pub(crate) const fn token(&self) -> Option<u64> {
        match self {
            Self::Granted(token) | Self::Below { own: token, .. } => Some(*token),
            _ => None,
        }
    }
}

/// A lock that was won.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Grant {
    /// The owner of its leases.
    pub owner: OwnerId,
    /// The fencing token.
    pub token: u64,
    /// A semaphore's slots that were still free, and 0 for other locks.
    pub free_slots: usize,
    /// When the clock was read for the round that won it.
    pub started: Instant,
    /// Until when it is surely held.
    pub valid_until: Instant,
    /// This owner's token at each node that granted it.
    pub tokens: PerNode<Option<u64>>,
    /// Whether a node may have a higher token for this owner than `tokens` says.
    pub(crate) tokens_may_be_higher: bool,
    /// The nodes at which another client had the lock.
    pub(crate) refused: PerNode<bool>,
    /// The winning round's unanswered requests. Pass their replies to the [`Hold`](crate::Hold).
    pub(crate) asked: PerNode<Option<SendId>>,
    pub(crate) out: Outbox,
}

impl Grant {
    /// The grant of a single node, whose lease counts from when the request was `sent`.
    pub(crate) fn of_one_node(
        settings: &Settings,
        owner: OwnerId,
        token: u64,
        free_slots: usize,
        sent: Instant,
        out: Outbox,
    ) -> Self {
        Self {
            owner,
            token,
            free_slots,
            started: sent,
            valid_until: settings.lease_end(sent),
            tokens: PerNode::new(1, |_| Some(token)),
            tokens_may_be_higher: false,
            refused: PerNode::new(1, |_| false),
            asked: PerNode::new(1, |_| None),
            out,
        }
    }
}

/// The requests and replies of one round.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Round {
    settings: Settings,
    owner: OwnerId,
    started: Instant,
    ballots: PerNode<Ballot>,
    /// T, once it is chosen.
    token: Option<u64>,
    /// Set when a majority has answered: slower nodes are waited for until then.
    settles_at: Option<Instant>,
    is_over: bool,
    /// The number of rounds lost before this one. Each doubles the grace period for slower nodes.
    lost_before: u32,
    waited_ms: Option<u64>,
    /// As the latest grant reports them.
    free_slots: usize,
}

impl Round {
    /// Asks all nodes. `now` must have been read just before.
    pub(crate) fn start(
        settings: Settings,
        owner: OwnerId,
        min_token: u64,
        waited_ms: Option<u64>,
        lost_before: u32,
        now: Instant,
        out: &mut Outbox,
    ) -> Self {
        let command = Command::Acquire { owner, min_token: Some(min_token), wait_ms: None, waited_ms };
        Self { lost_before, waited_ms, ..Self::ask_all(settings, owner, command, Question::Grant, now, out) }
    }

    /// Asks all nodes to renew the leases of a detached lock that was won with `token`, and to give them to `owner`.
    pub(crate) fn resume(
        settings: Settings,
        owner: OwnerId,
        token: u64,
        now: Instant,
        out: &mut Outbox,
    ) -> Self {
        let command = Command::Resume { owner, min_token: (settings.nodes > 1).then_some(token) };
        Self { token: Some(token), ..Self::ask_all(settings, owner, command, Question::Resume, now, out) }
    }

    fn ask_all(
        settings: Settings,
        owner: OwnerId,
        command: Command,
        question: Question,
        now: Instant,
        out: &mut Outbox,
    ) -> Self {
        let by = Some(settings.node_deadline(now));
        let ask = |node| Ballot::Asked { id: out.send(node, command, by), question };
        let ballots = PerNode::new(settings.nodes, ask);
        Self {
            settings,
            owner,
            started: now,
            ballots,
            token: None,
            settles_at: None,
            is_over: false,
            lost_before: 0,
            waited_ms: None,
            free_slots: 0,
        }
    }

    pub(crate) const fn owner(&self) -> OwnerId {
        self.owner
    }

    /// When the clock was read: a lease that this round wins counts from here.
    pub(crate) const fn started(&self) -> Instant {
        self.started
    }

    pub(crate) const fn ballots(&self) -> &PerNode<Ballot> {
        &self.ballots
    }

    /// Until when slower nodes are waited for, once a majority has answered.
    pub(crate) const fn settles_at(&self) -> Option<Instant> {
        self.settles_at
    }

    /// Whether all nodes have answered, or the slower ones have had their time.
    pub(crate) fn is_settled(&self) -> bool {
        self.is_over || self.ballots.count(is_asked) == 0
    }

    pub(crate) fn on_reply(&mut self, id: SendId, reply: Reply, now: Instant, out: &mut Outbox) {
        let asked = self.ballots.iter().find_map(|(node, ballot)| match *ballot {
            Ballot::Asked { id: open, question } if open == id => Some((node, question)),
            _ => None,
        });
        let Some((node, question)) = asked else { return };
        self.ballots[node] = match (question, reply) {
            (Question::Raise { .. } | Question::Resume | Question::ResumeAnyToken, Reply::Done(is_held)) => {
                match self.token {
                    Some(token) if is_held => Ballot::Granted(token),
                    _ => Ballot::Taken(Contention::default()),
                }
            }
            (Question::Raise { own, to }, Reply::Failed(failure))
                if failure.kind == FailureKind::TooFarAhead =>
            {
                Ballot::Below { own, refused: to }
            }
            // Retry without `MINTOKEN`, so that a fast clock on this client or another node does not exclude this node.
            (Question::Grant, Reply::Failed(failure)) if failure.kind == FailureKind::TooFarAhead => {
                let (owner, waited_ms) = (self.owner, self.waited_ms);
                let command = Command::Acquire { owner, min_token: None, wait_ms: None, waited_ms };
                let id = out.send(node, command, Some(self.settings.node_deadline(now)));
                Ballot::Asked { id, question: Question::GrantAnyToken }
            }
            (Question::Resume, Reply::Failed(failure)) if failure.kind == FailureKind::TooFarAhead => {
                let command = Command::Resume { owner: self.owner, min_token: None };
                let id = out.send(node, command, Some(self.settings.node_deadline(now)));
                Ballot::Asked { id, question: Question::ResumeAnyToken }
            }
            (Question::Grant | Question::GrantAnyToken, Reply::Granted { token, free_slots }) => {
                self.free_slots = free_slots;
                Ballot::Granted(token)
            }
            (Question::Grant | Question::GrantAnyToken, Reply::Taken(contention)) => {
                Ballot::Taken(contention)
            }
            (_, Reply::Failed(failure)) => Ballot::Failed(failure),
            (_, other) => Ballot::Failed(Failure::unexpected(&other)),
        };
        self.proceed(now, out);
    }

    pub(crate) fn on_time(&mut self, now: Instant, out: &mut Outbox) {
        if self.valid_until() <= now {
            for (_, ballot) in self.ballots.iter_mut().filter(|(_, ballot)| is_asked(&&**ballot)) {
                *ballot = Ballot::Failed(Failure::timed_out());
            }
        }
        self.proceed(now, out);
    }

    /// When to call `on_time` next.
    pub(crate) fn deadline(&self) -> Instant {
        self.settles_at.filter(|_| !self.is_over).map_or(self.valid_until(), |at| at.min(self.valid_until()))
    }

    /// Until when the lock is surely held, if this round wins it.
    pub(crate) const fn valid_until(&self) -> Instant {
        self.settings.lease_end(self.started)
    }

    pub(crate) fn verdict(&self, now: Instant) -> Verdict {
        let majority = self.settings.majority();
        if now >= self.valid_until() {
            // This process may have stalled. Wait for unread replies, so that the stall is not reported as a node failure.
            return if self.has_quorum() || self.is_settled() { Verdict::Lost } else { Verdict::Pending };
        }
        let (level, asked) = (self.level(), self.ballots.count(is_asked));
        let won = self
            .token
            .and_then(|token| if level >= majority { Some(token) } else { self.token_out_of_reach() });
        if let Some(token) = won {
            return Verdict::Won(token);
        }
        match self.token {
            Some(_) if level.saturating_add(asked) >= majority => Verdict::Pending,
            // T is chosen again when these nodes have answered.
            Some(_) if self.is_any_below() && self.is_raising() => Verdict::Pending,
            _ if self.is_settled() => Verdict::Lost,
            _ => Verdict::Pending,
        }
    }

    /// How many nodes have exactly T.
    fn level(&self) -> usize {
        self.ballots.count(|ballot| matches!(ballot, Ballot::Granted(own) if Some(*own) == self.token))
    }

    /// Whether refusals have left T without a majority.
    fn is_token_refused(&self) -> bool {
        self.is_any_below()
            && !self.is_raising()
            && self.is_settled()
            && self.level() < self.settings.majority()
    }

    pub(crate) fn is_any_below(&self) -> bool {
        self.ballots.count(|ballot| matches!(ballot, Ballot::Below { .. })) > 0
    }

    fn is_raising(&self) -> bool {
        self.ballots.count(|ballot| matches!(ballot, Ballot::Asked { question: Question::Raise { .. }, .. }))
            > 0
    }

    /// The fallback if no majority can be raised to one token: a token with a majority at or below it, and a majority at or
    /// above.
    fn token_out_of_reach(&self) -> Option<u64> {
        if !self.is_token_refused() {
            return None;
        }
        let token = self.lowest_for_majority(Ballot::token)?;
        let reached = self.ballots.count(|ballot| ballot.token() >= Some(token));
        // A node below `token` that has rejected only a higher value could still issue `token` to another client.
        let in_reach = self.ballots.count(
            |ballot| matches!(**ballot, Ballot::Below { own, refused } if own < token && token < refused),
        );
        (reached >= self.settings.majority() && in_reach == 0).then_some(token)
    }

    /// The lowest token such that a majority of the nodes are at or below it.
    fn lowest_for_majority(&self, token: impl Fn(&Ballot) -> Option<u64>) -> Option<u64> {
        let mut tokens: SmallVec<[u64; 5]> =
            self.ballots.iter().filter_map(|(_, ballot)| token(ballot)).collect();
        tokens.sort_unstable();
        tokens.get(self.settings.majority().checked_sub(1)?).copied()
    }

    /// The lock that this round has won with `token`.
    pub(crate) fn grant(&self, token: u64, out: Outbox) -> Grant {
        let asked = |node| match self.ballots[node] {
            Ballot::Asked { id, .. } => Some(id),
            _ => None,
        };
        Grant {
            owner: self.owner,
            token,
            free_slots: self.free_slots,
            started: self.started,
            valid_until: self.valid_until(),
            tokens: PerNode::new(self.settings.nodes, |node| self.ballots[node].token()),
            // If another reader already has the requested token, a node gives the shared lease a higher one.
            tokens_may_be_higher: self.settings.mode == Mode::Shared && self.settings.nodes > 1,
            refused: PerNode::new(self.settings.nodes, |node| is_taken(&&self.ballots[node])),
            asked: PerNode::new(self.settings.nodes, asked),
            out,
        }
    }

    /// Whether a majority has granted or refused the lock.
    pub(crate) fn has_quorum(&self) -> bool {
        self.answers() >= self.settings.majority()
    }

    /// How many nodes have granted or refused the lock.
    pub(crate) fn answers(&self) -> usize {
        self.ballots.count(|ballot| !matches!(ballot, Ballot::Asked { .. } | Ballot::Failed(_)))
    }

    /// How many nodes have said that another client has the lock, or that this owner's lease is lost.
    pub(crate) fn refusals(&self) -> usize {
        self.ballots.count(is_taken)
    }

    pub(crate) fn has_granted(&self, node: NodeId) -> bool {
        self.ballots[node].token().is_some()
    }

    /// The holder that most nodes name, and the longest lease and queue that any of them reports. The refusals of a minority
    /// prove no holder.
    pub(crate) fn contention(&self) -> Option<Contention> {
        let taken = || {
            self.ballots.iter().filter_map(|(_, ballot)| match ballot {
                Ballot::Taken(contention) => Some(contention),
                _ => None,
            })
        };
        let named = |owner: &Option<Owner>| taken().filter(|other| other.owner == *owner).count();
        let most = taken().max_by_key(|contention| (named(&contention.owner), contention.ttl_ms))?;
        let waiters = taken().map(|contention| contention.waiters).max().unwrap_or(0);
        let owner = most.owner.clone().filter(|_| self.refusals() >= self.settings.majority());
        Some(Contention { owner, waiters, ttl_ms: most.ttl_ms })
    }

    /// The nodes at which the owner may have a lease: all but those that refused it or were not reached.
    pub(crate) fn may_have_lease(&self) -> Vec<NodeId> {
        let may = |ballot: &Ballot| match ballot {
            Ballot::Taken(_) => false,
            Ballot::Failed(failure) => failure.kind != FailureKind::NotSent,
            _ => true,
        };
        self.ballots.iter().filter(|(_, ballot)| may(ballot)).map(|(node, _)| node).collect()
    }

    fn proceed(&mut self, now: Instant, out: &mut Outbox) {
        if self.settles_at.is_none() && self.has_quorum() && !self.needs_slower_nodes() {
            let grace_us = now.since_us(self.started).max(self.settings.grace_us);
            let factor = 1_u64.checked_shl(self.lost_before).unwrap_or(u64::MAX);
            self.settles_at = Some(now.plus_us(grace_us.saturating_mul(factor)));
        }
        self.is_over |= self.settles_at.is_some_and(|at| at <= now);
        if self.token.is_none() || self.is_token_refused() {
            self.token = self.choose_token().or(self.token);
        }
        if let Some(token) = self.token {
            self.raise(token, now, out);
        }
    }

    /// Whether the tokens so far are too far apart to be raised to one, as after a restart. A node that rejects a raise is not
    /// asked again, so it is better to wait for more replies.
    fn needs_slower_nodes(&self) -> bool {
        let lowest = self.ballots.iter().filter_map(|(_, ballot)| ballot.token()).min();
        self.lowest_for_majority(Ballot::token)
            > lowest.map(|token| token.saturating_add(limits::MIN_TOKEN_AHEAD_US))
    }

    /// Chooses T at once if a majority has it or all nodes have answered; otherwise when the slower nodes have had their time.
    /// So a single node whose clock is ahead does not determine T.
    fn choose_token(&self) -> Option<u64> {
        let token = self.lowest_for_majority(|ballot| match ballot {
            Ballot::Granted(token) => Some(*token),
            _ => None,
        })?;
        let is_level =
            self.ballots.count(|ballot| **ballot == Ballot::Granted(token)) >= self.settings.majority();
        (is_level || self.is_settled()).then_some(token)
    }

    /// Raises the nodes below T. Those above it keep their token: they keep others out, but do not count for T.
    fn raise(&mut self, token: u64, now: Instant, out: &mut Outbox) {
        let by = Some(self.settings.node_deadline(now));
        let command = Command::Extend { owner: self.owner, min_token: Some(token) };
        for (node, ballot) in self.ballots.iter_mut() {
            if let Ballot::Granted(own) = *ballot
                && own < token
            {
                let question = Question::Raise { own, to: token };
                *ballot = Ballot::Asked { id: out.send(node, command, by), question };
            }
        }
    }
}

fn is_taken(ballot: &&Ballot) -> bool {
    matches!(ballot, Ballot::Taken(_))
}

fn is_asked(ballot: &&Ballot) -> bool {
    matches!(ballot, Ballot::Asked { .. })
}
