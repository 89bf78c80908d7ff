//! What can happen in a world, and its deliberate bugs.

use lockfence_core::clock::{Instant, Now, Wall};
use lockfence_core::ids::Mode;
use lockfence_quorum::{Settings, WaitLimit};

/// The step in which time passes.
pub(crate) const TICK_US: u64 = 1_000_000;

/// How far a wall clock is stepped back.
pub(crate) const STEP_US: u64 = 2 * TICK_US;

/// How long a place lasts: longer than a wait, which is one tick.
pub(crate) const KEEP_US: u64 = 2 * TICK_US;

/// The wall clock at the beginning.
const EPOCH_US: u64 = 1_000_000_000;

/// A deliberate bug in a client.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ClientBug {
    /// It does not ask the nodes to confirm the token.
    ConfirmsItself,
    /// It counts a node with a higher token as if it had the chosen one.
    CountsHigher,
    /// All its attempts use one owner.
    OneOwner,
    /// It assumes that leases last longer than their ttl.
    LongerLeases,
    /// It uses the wall clock instead of the monotonic one.
    WallClock,
    /// It releases a lost lock before its program has stopped.
    ReleasesAtLoss,
}

/// A deliberate bug in a node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum NodeBug {
    /// An EXTEND with MINTOKEN, which confirms, grants a new lease if the old one has ended.
    ConfirmReacquires,
    /// An EXTEND that renews does so.
    RenewalReacquires,
    /// It restarts without data, and grants at once and without a restart floor.
    ForgetsAndGrants,
    /// It restarts without data and without a restart floor.
    NoFloor,
    /// It grants a writer the lock while readers hold it.
    WriterBesideReaders,
}

/// The last tokens of the three nodes at the beginning, compared with the `MINTOKEN` of clients first.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Counters {
    /// Lower: all nodes grant `MINTOKEN`.
    Low,
    /// Higher, and equal.
    Level,
    /// Higher, and all different: no majority without a confirm.
    Uneven,
    /// Higher, two equal and one lower: confirms of both clients may lead to the same token.
    OneBelow,
}

/// The behaviour of one client.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Behaviour {
    pub(crate) mode: Mode,
    pub(crate) waits: bool,
    pub(crate) renews: bool,
    /// Whether it may release what it holds.
    pub(crate) releases: bool,
}

/// How often each fault may happen.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub(crate) struct Chances {
    /// Restarts without data.
    pub(crate) crashes: u8,
    /// LOCK.BREAK at one node.
    pub(crate) breaks: u8,
    /// LOCK.BREAK at all nodes.
    pub(crate) breaks_all: u8,
    /// Requests that are carried out twice.
    pub(crate) doubles: u8,
    /// Connections that break: whether the request was carried out is not known.
    pub(crate) cuts: u8,
    /// Steps of the first client's wall clock, back by two ticks.
    pub(crate) steps: u8,
}

/// A world. Times are in ticks.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Setup {
    /// How many of the three nodes the clients use.
    pub(crate) nodes: usize,
    pub(crate) counters: Counters,
    /// How long before the beginning each node restarted. Its tokens are then ahead, and others may refuse them.
    pub(crate) restarts: [Option<u64>; 3],
    pub(crate) behaviours: [Behaviour; 2],
    /// One or two clients.
    pub(crate) contenders: usize,
    /// Whether the second begins only once the first has got the lock.
    pub(crate) in_turn: bool,
    /// Whether the second begins only once the first has lost it.
    pub(crate) after_loss: bool,
    pub(crate) chances: Chances,
    pub(crate) ttl: u64,
    /// The end of the world.
    pub(crate) ticks: u64,
    /// The nodes at which a third client has the lock at the beginning. It may release it there.
    pub(crate) taken: [bool; 3],
    /// Whether the world begins one tick after the first client has queued, when its first wait is due to end.
    pub(crate) begins_in_queue: bool,
    /// Whether each client begins with the hints of a round that the only node has just refused.
    pub(crate) was_refused: bool,
    /// Whether a node that lost its data refuses grants for one ttl.
    pub(crate) quarantine: bool,
    /// If set, no message or timer is late, the third client leaves in the first tick, and no node crashes before this tick.
    pub(crate) calm_until: Option<u64>,
    pub(crate) client_bug: Option<ClientBug>,
    pub(crate) node_bug: Option<NodeBug>,
}

/// Tries once, and may release the lock.
pub(crate) const TRIES: Behaviour =
    Behaviour { mode: Mode::Exclusive, waits: false, renews: false, releases: true };
/// The same for a shared lock.
pub(crate) const READS: Behaviour = Behaviour { mode: Mode::Shared, ..TRIES };
/// Waits for the lock, and may release it.
pub(crate) const WAITS: Behaviour = Behaviour { waits: true, ..TRIES };
/// Tries once, and renews the lock instead of releasing it.
pub(crate) const RENEWS: Behaviour = Behaviour { renews: true, releases: false, ..TRIES };

impl Setup {
    /// Two clients that try once, with a ttl of one tick. The only faults are late and lost messages and late timers.
    pub(crate) const fn new(counters: Counters) -> Self {
        Self {
            nodes: 3,
            counters,
            restarts: [None; 3],
            behaviours: [TRIES; 2],
            contenders: 2,
            in_turn: false,
            after_loss: false,
            chances: Chances { crashes: 0, breaks: 0, breaks_all: 0, doubles: 0, cuts: 0, steps: 0 },
            ttl: 1,
            ticks: 1,
            taken: [false; 3],
            begins_in_queue: false,
            was_refused: false,
            quarantine: true,
            calm_until: None,
            client_bug: None,
            node_bug: None,
        }
    }

    pub(crate) const fn ttl_ms(&self) -> u64 {
        self.ttl * TICK_US / 1000
    }

    pub(crate) fn settings(&self, client: usize) -> Settings {
        let mut settings = Settings::new(self.nodes, self.ttl_ms());
        settings.node_timeout_us = TICK_US;
        settings.grace_us = 0;
        settings.mode = self.behaviours[client].mode;
        if self.client_bug == Some(ClientBug::LongerLeases) {
            settings.ttl_ms += TICK_US / 1000;
        }
        settings
    }

    pub(crate) fn wait_limit(&self, client: usize) -> WaitLimit {
        if self.behaviours[client].waits { WaitLimit::Forever } else { WaitLimit::None }
    }

    pub(crate) fn counter(&self, node: u64) -> u64 {
        let high = EPOCH_US + 8 * TICK_US; // not so far ahead that it is refused
        match self.counters {
            Counters::Low => 0,
            Counters::Level => high,
            Counters::Uneven => high + 10 * node,
            Counters::OneBelow => high + if node == 1 { 0 } else { 10 },
        }
    }

    /// Whether both clients behave in the same way.
    pub(crate) fn alike(&self) -> bool {
        self.behaviours[0] == self.behaviours[1] && self.chances.steps == 0
    }

    /// Whether no fault can end a lease early.
    pub(crate) fn leases_last(&self) -> bool {
        self.chances.breaks == 0 && self.chances.breaks_all == 0 && self.quarantine
    }
}

/// The time at `tick`, by a wall clock that was stepped back `steps` times.
pub(crate) fn at(tick: u64, steps: u8) -> Now {
    let wall = EPOCH_US + tick * TICK_US - u64::from(steps) * STEP_US;
    Now { mono: Instant::from_micros((tick * TICK_US) as i64), wall: Wall::from_micros(wall) }
}
