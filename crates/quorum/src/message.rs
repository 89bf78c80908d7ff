//! Messages between the protocol and the nodes.

use core::fmt;
use std::collections::VecDeque;

use lockfence_core::clock::Instant;

use crate::cause::CauseKind;
use crate::nodes::NodeId;
use crate::owner::Owner;

/// The argument of `KEEP`: a waiter loses its place after three requests in a row have not arrived.
pub const KEEP_MS: u64 = 4_000;

/// The owner of a lease: 128 random bits, drawn for one try and never used for another.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct OwnerId(pub u128);

/// The first digits only: anyone who knows them all can release the lock.
impl fmt::Debug for OwnerId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:08x}…", self.0 >> 96)
    }
}

impl OwnerId {
    /// Stands for the owner in a detached lock's string, which another process chose.
    pub const DETACHED: Self = Self(0);

    /// The digits that `Display` shows, without the cost of formatting.
    #[expect(clippy::expect_used, reason = "both sizes are fixed")]
    pub fn digits(self) -> [u8; 32] {
        let mut digits = [0; 32];
        hex::encode_to_slice(self.0.to_be_bytes(), &mut digits).expect("16 bytes have 32 digits");
        digits
    }
}

/// All digits, as a node knows this owner.
impl fmt::Display for OwnerId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:032x}", self.0)
    }
}

/// Which request of one state machine a reply belongs to.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct SendId(pub u64);

/// A request to one node about the state machine's lock.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Command {
    /// `LOCK.ACQUIRE lock owner ttl [WAIT …] [WAITED …] [MINTOKEN …] WITHINFO`
    Acquire {
        /// The owner that asks.
        owner: OwnerId,
        /// The lowest token to accept.
        min_token: Option<u64>,
        /// How many ms to wait in the node's queue (0: without limit). Such a request needs a connection of its own: it
        /// would block all others on a shared one.
        wait_ms: Option<u64>,
        /// How long a reader has waited in its client. It passes the writers that came after it.
        waited_ms: Option<u64>,
    },
    /// `LOCK.EXTEND lock owner ttl [MINTOKEN …]`
    Extend {
        /// The holder.
        owner: OwnerId,
        /// The token to raise the lease to.
        min_token: Option<u64>,
    },
    /// `LOCK.EXTEND lock detached-owner ttl [MINTOKEN …] OWNER owner`
    Resume {
        /// The holder from now on.
        owner: OwnerId,
        /// The token to raise the lease to.
        min_token: Option<u64>,
    },
    /// `LOCK.RELEASE lock owner`
    Release {
        /// The owner whose lease and waiting requests end.
        owner: OwnerId,
    },
    /// `FENCE.CHECK lock token PROBE`: whether the token is still valid. An exclusive one stays valid after the lease has
    /// ended, until the next grant. A read: nothing is replicated.
    Check {
        /// The holder's token at that node.
        token: u64,
    },
}

/// An action that a state machine asks for.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum Effect {
    /// Send `command` to `node`.
    Send {
        /// Pass this to `on_reply` with the reply.
        id: SendId,
        /// The node.
        node: NodeId,
        /// The request.
        command: Command,
        /// If there is no reply by then, pass a failure to `on_reply`. The caller may add time for connecting.
        answer_by: Option<Instant>,
    },
    /// Like [`Self::Send`], with `KEEP` [`KEEP_MS`].
    Keep {
        /// Pass this to `on_reply` with the reply.
        id: SendId,
        /// The queue node.
        node: NodeId,
        /// A [`Command::Acquire`].
        command: Command,
        /// As for [`Self::Send`].
        answer_by: Option<Instant>,
    },
    /// Send `LOCK.INFO lock`. The reply is [`Reply::Taken`] if the lock has one holder or none, else `Reply::Done(false)`.
    Look {
        /// Pass this to `on_reply` with the reply.
        id: SendId,
        /// The node.
        node: NodeId,
    },
    /// Close the connection of that waiting request, so that the node takes it out of its queue.
    Abandon(SendId),
    /// Like [`Self::Abandon`], but first send `LOCK.RELEASE` on that connection, and allow time for its reply. The
    /// [`Self::Release`] that follows ends the wait, but it can overtake the waiting request.
    Withdraw {
        /// The waiting request.
        id: SendId,
        /// Its owner. It is not used again.
        owner: OwnerId,
    },
    /// Run a [`Release`](crate::Release) in the background.
    Release {
        /// The owner. It is not used again.
        owner: OwnerId,
        /// Where it may have a lease.
        nodes: Vec<NodeId>,
    },
}

/// A node's reply.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum Reply {
    /// ACQUIRE: granted, with that token.
    Granted {
        /// The token.
        token: u64,
        /// A semaphore's slots that are still free, and 0 for other locks.
        free_slots: usize,
    },
    /// ACQUIRE: not granted.
    Taken(Contention),
    /// EXTEND and RELEASE: whether this owner holds the lock. FENCE.CHECK: whether the token is valid.
    Done(bool),
    /// No answer, or an error.
    Failed(Failure),
}

/// Who holds the lock at one node, and how many wait for it.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct Contention {
    /// The holder; the first of several.
    pub owner: Option<Owner>,
    /// How long the lease still runs.
    pub ttl_ms: u64,
    /// How many requests wait.
    pub waiters: u64,
}

/// Why a node gave no valid answer.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Failure {
    /// Determines what is done next.
    pub kind: FailureKind,
    /// The reason, for messages.
    pub text: String,
    /// The reason, for programs, in order. There can be several if the failure sums up those of several sentinels.
    pub causes: Vec<CauseKind>,
}

impl Failure {
    /// A failure of that kind.
    #[must_use]
    pub fn new(kind: FailureKind, text: impl Into<String>) -> Self {
        Self { kind, text: text.into(), causes: Vec::new() }
    }

    /// The same failure, with that cause.
    #[must_use]
    pub fn because(mut self, cause: CauseKind) -> Self {
        if let Err(place) = self.causes.binary_search(&cause) {
            self.causes.insert(place, cause);
        }
        self
    }

    /// The same failure, whose text begins with `context`.
    #[must_use]
    pub fn prefixed(self, context: impl fmt::Display) -> Self {
        Self { text: format!("{context}: {}", self.text), ..self }
    }

    /// Whether it has that cause.
    #[must_use]
    pub fn is(&self, cause: CauseKind) -> bool {
        self.causes.contains(&cause)
    }

    pub(crate) fn timed_out() -> Self {
        Self::new(FailureKind::Unknown, "no answer in time")
    }

    /// Why a node that answers does not count for a holder.
    pub(crate) fn no_lease(text: &str) -> Self {
        Self::new(FailureKind::Refused, text)
    }

    pub(crate) fn unexpected(reply: &Reply) -> Self {
        Self::new(FailureKind::Fatal, format!("an answer of another kind: {reply:?}"))
    }
}

/// The kinds of failure.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum FailureKind {
    /// The request was not sent: the node could not be reached.
    NotSent,
    /// The request was sent, but its reply was lost or the replicas did not confirm it. Its outcome is unknown.
    Unknown,
    /// The node refused it for now (quarantine, loading, read-only, queue full …). Nothing was done.
    Refused,
    /// The node refused `MINTOKEN` as too far ahead of its clock. Nothing was done.
    TooFarAhead,
    /// The node refused it and will again (permission, wrong type, unknown command …). Nothing was done.
    Fatal,
    /// The node's module is too old for an option of the request. Nothing was done.
    TooOld,
    /// The answer is not from lockfence. The outcome is unknown, and trying again does not help.
    NotUnderstood,
}

impl FailureKind {
    /// Whether the request may have been carried out.
    #[must_use]
    pub const fn may_have_happened(self) -> bool {
        matches!(self, Self::Unknown | Self::NotUnderstood)
    }

    /// Whether asking again will fail in the same way.
    #[must_use]
    pub const fn is_final(self) -> bool {
        matches!(self, Self::Fatal | Self::TooOld | Self::NotUnderstood)
    }
}

/// Effects that the caller has not fetched yet.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub(crate) struct Outbox {
    sent: u64,
    effects: VecDeque<Effect>,
}

impl Outbox {
    pub(crate) fn send(&mut self, node: NodeId, command: Command, answer_by: Option<Instant>) -> SendId {
        self.request(|id| Effect::Send { id, node, command, answer_by })
    }

    pub(crate) fn keep(&mut self, node: NodeId, command: Command, answer_by: Instant) -> SendId {
        self.request(|id| Effect::Keep { id, node, command, answer_by: Some(answer_by) })
    }

    pub(crate) fn look(&mut self, node: NodeId) -> SendId {
        self.request(|id| Effect::Look { id, node })
    }

    fn request(&mut self, effect: impl FnOnce(SendId) -> Effect) -> SendId {
        self.sent = self.sent.saturating_add(1);
        let id = SendId(self.sent);
        self.effects.push_back(effect(id));
        id
    }

    pub(crate) fn abandon(&mut self, id: SendId) {
        self.effects.push_back(Effect::Abandon(id));
    }

    pub(crate) fn withdraw(&mut self, id: SendId, owner: OwnerId) {
        self.effects.push_back(Effect::Withdraw { id, owner });
    }

    pub(crate) fn release(&mut self, owner: OwnerId, nodes: Vec<NodeId>) {
        if !nodes.is_empty() {
            self.effects.push_back(Effect::Release { owner, nodes });
        }
    }

    pub(crate) fn pop(&mut self) -> Option<Effect> {
        self.effects.pop_front()
    }
}
