//! Keeps a primary that has lost fenced writes in a crash from overwriting the replicas that still have them.
//!
//! Before each confirmed reply, a primary without an AOF stores an [`Unsaved`] in its lease file. If it then restarts from an
//! older snapshot, it begins a [`Wait`]: it serves neither clients nor replicas until it has been replaced.
//!
//! It waits only for as long as a replica proves that it has everything that was confirmed. Otherwise a replica that has
//! crashed too could be promoted, which would also lose the snapshot and the leases.

use core::fmt;

use crate::clock::Instant;
use crate::hash::hash;

/// How long a proof is awaited, and how long it counts. A replica without a link asks to sync once a second.
pub const PROOF_MS: u64 = 3000;
/// A promoted replica stops asking, and the sentinels take about this long to demote the old primary.
pub const DEMOTION_MS: u64 = 15_000;
/// How long a failover may take. Stock sentinels begin one after 30 s.
pub const SENTINEL_FAILOVER_MS: u64 = 45_000;
/// The same in a cluster, where the replicas are asked to take over.
pub const CLUSTER_FAILOVER_MS: u64 = 10_000;
/// Only one replica is asked in this time, so that their elections do not collide.
const TURN_MS: u64 = 1000;

/// How much of a replication stream a server or a snapshot has.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Position {
    /// The hash of the replication ID.
    pub history: u64,
    /// The last byte that it has.
    pub offset: u64,
}

impl Position {
    /// From a replication ID and an offset.
    #[must_use]
    pub fn new(id: &[u8], offset: u64) -> Self {
        Self { history: hash(0, id), offset }
    }

    /// Whether this has everything up to `other`.
    #[must_use]
    pub const fn covers(self, other: Self) -> bool {
        self.history == other.history && self.offset >= other.offset
    }
}

/// What a crash could lose.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Unsaved {
    /// No reply has confirmed anything after this, not even a lease.
    pub confirmed: Position,
    /// No confirmed fenced write comes after this offset. It is never 0.
    pub written: u64,
    /// When a later process first had a proof. Further restarts do not prolong its wait.
    pub waiting_since: Option<Instant>,
}

impl Unsaved {
    /// Whether this snapshot has every confirmed fenced write.
    #[must_use]
    pub const fn is_saved_in(self, snapshot: Position) -> bool {
        snapshot.covers(Position { offset: self.written, ..self.confirmed })
    }
}

/// Follows the fenced writes of one term as primary.
#[derive(Clone, Copy, Debug, Default)]
pub struct Writes {
    has_new: bool,
    latest: u64,
    /// From this offset on, the stream has every lease.
    whole_from: u64,
}

impl Writes {
    /// A fenced write has run. Its offset is not known yet.
    pub const fn note(&mut self) {
        self.has_new = true;
    }

    /// Only the lease file has some leases, as after an eviction. No replica may replace this server until it has them too.
    pub const fn note_missing_leases(&mut self) {
        self.whole_from = u64::MAX;
    }

    /// Takes the primary's current offset. Returns whether there has ever been a fenced write.
    pub const fn observe(&mut self, offset: u64) -> bool {
        if self.has_new {
            (self.has_new, self.latest) = (false, offset);
        }
        if self.whole_from == u64::MAX {
            self.whole_from = offset;
        }
        self.latest > 0
    }

    /// What to store before the replies up to `confirmed` are sent.
    #[must_use]
    pub fn unsaved(self, confirmed: Position) -> Option<Unsaved> {
        let written = self.latest.min(confirmed.offset);
        (written > 0 && confirmed.offset >= self.whole_from).then_some(Unsaved {
            confirmed,
            written,
            waiting_since: None,
        })
    }
}

/// What promotes a replica.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Promoter {
    /// The other primaries vote for a replica that this server has asked.
    Cluster,
    /// The sentinels choose a replica once this server looks down.
    Sentinels,
}

/// Why a primary continues with its own data.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum GiveUp {
    /// No replica has proved to be ahead.
    NoProof,
    /// Sentinel ranks replicas by priority before offset, and the primary does not know their priorities.
    StaleReplica,
    /// Nothing can promote a replica.
    NoSentinel,
    /// The time for a failover has passed.
    NoFailover,
}

impl fmt::Display for GiveUp {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.write_str(match self {
            Self::NoProof => "no replica that has them is in contact. If a failover has already promoted one, nothing is lost",
            Self::StaleReplica => "the sentinels could promote a replica that lacks them too",
            Self::NoSentinel => "no sentinel is connected",
            Self::NoFailover => "no failover has replaced this server in time",
        })
    }
}

/// A restarted primary that lacks fenced writes, and waits to be replaced.
#[derive(Clone, Copy, Debug)]
pub struct Wait {
    unsaved: Unsaved,
    promoter: Promoter,
    began: Instant,
    /// When a replica last proved that it has everything.
    proved: Option<Instant>,
    has_stale_replica: bool,
    sentinel_seen: Instant,
    last_turn: Option<u64>,
}

impl Wait {
    /// Begins when the snapshot has been loaded.
    /// An earlier process's proof counts as fresh, because one valid reply would restart the sentinels' timeout.
    #[must_use]
    pub fn new(unsaved: Unsaved, promoter: Promoter, now: Instant) -> Self {
        let proved = unsaved.waiting_since.map(|_| now);
        Self {
            unsaved,
            promoter,
            began: now,
            proved,
            has_stale_replica: false,
            sentinel_seen: now,
            last_turn: None,
        }
    }

    /// What the lease file must have meanwhile.
    #[must_use]
    pub const fn unsaved(&self) -> Unsaved {
        self.unsaved
    }

    /// When this process began to wait.
    #[must_use]
    pub const fn began(&self) -> Instant {
        self.began
    }

    /// A replica at this position has asked to sync.
    pub fn on_sync_request(&mut self, replica: Position, now: Instant) {
        if replica.covers(self.unsaved.confirmed) {
            self.proved = Some(now);
            self.unsaved.waiting_since.get_or_insert(now);
        } else {
            self.has_stale_replica = true;
        }
    }

    /// A sentinel is connected. They all reconnect when a failover succeeds, so a short absence means nothing.
    pub const fn on_sentinel(&mut self, now: Instant) {
        self.sentinel_seen = now;
    }

    fn has_fresh_proof(&self, now: Instant) -> bool {
        self.proved.is_some_and(|at| now.since_ms(at) < PROOF_MS)
    }

    /// Whether the sentinels must take this server for down. Without a proof, they would promote whichever replica is left.
    #[must_use]
    pub fn looks_down(&self, now: Instant) -> bool {
        self.promoter == Promoter::Sentinels && self.has_fresh_proof(now)
    }

    /// In a cluster, if it is time to ask a replica to take over: a number that rises by one in each turn.
    pub fn take_turn(&mut self, now: Instant) -> Option<u64> {
        if self.promoter != Promoter::Cluster || !self.has_fresh_proof(now) {
            return None;
        }
        let turn = now.since_ms(self.unsaved.waiting_since?) / TURN_MS;
        (self.last_turn.replace(turn) != Some(turn)).then_some(turn)
    }

    /// Why the wait must end now, if it must.
    #[must_use]
    pub fn gives_up(&self, now: Instant) -> Option<GiveUp> {
        let is_under_sentinel = self.promoter == Promoter::Sentinels;
        if is_under_sentinel && self.has_stale_replica {
            return Some(GiveUp::StaleReplica);
        }
        if now.since_ms(self.began) < PROOF_MS {
            return None;
        }
        let Some((proved, since)) = self.proved.zip(self.unsaved.waiting_since) else {
            return Some(GiveUp::NoProof);
        };
        if is_under_sentinel && now.since_ms(self.sentinel_seen) >= PROOF_MS {
            return Some(GiveUp::NoSentinel);
        }
        let limit_ms = if is_under_sentinel { SENTINEL_FAILOVER_MS } else { CLUSTER_FAILOVER_MS };
        // A replica that has stopped asking may have been promoted just in time.
        let is_overdue = proved.since_ms(since) >= limit_ms;
        (is_overdue || now.since_ms(proved) >= DEMOTION_MS).then_some(GiveUp::NoFailover)
    }
}
