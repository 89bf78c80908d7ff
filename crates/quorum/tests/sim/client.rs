//! A client: the protocol's state machines, its own clock, and a program that uses the lock.

use lockfence_core::clock::{Instant, Now, Wall};
use lockfence_core::ids::Mode;
use lockfence_quorum::{
    Attempt, Command, Context, Effect, Failure, FailureKind, Grant, Hints, Hold, Loss, Machine as _, NodeId,
    Outcome, OwnerId, Plan, Release, Reply, Settings, WaitLimit,
};

use crate::node::EPOCH_US;
use crate::rng::Rng;
use crate::{Ask, Msg, TTL_US};

/// Where this client's monotonic clock begins.
const BOOT_US: i64 = 1_000_000_000;

/// A deliberate bug in a client.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ClientBug {
    /// It does not ask the nodes to confirm the token.
    ConfirmsItself,
    /// It waits forever for the answer of its queue node.
    NeverTimesOut,
    /// All its attempts use one owner.
    OneOwner,
    /// It counts on leases longer than those that it asks for.
    LongerLeases,
    /// It uses the wall clock where the monotonic one belongs.
    WallClock,
    /// It releases a lost lock before its program has stopped.
    ReleasesAtLoss,
}

impl ClientBug {
    /// The reply that a buggy client makes up instead of asking a node.
    pub(crate) fn answers(self, ask: Ask) -> Option<Reply> {
        match (self, ask.command()?) {
            (Self::ConfirmsItself, Command::Extend { min_token: Some(_), .. }) => Some(Reply::Done(true)),
            _ => None,
        }
    }
}

/// What a program does with the lock.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Use {
    /// Works for this long with renewal, then releases.
    Work(u64),
    /// Works until the lease ends, without renewal.
    ToTheEnd,
}

pub(crate) struct Holding {
    pub(crate) key: u32,
    pub(crate) hold: Hold,
    pub(crate) since: u64,
    /// When an administrator broke it.
    pub(crate) broken_at: Option<u64>,
    pub(crate) valid_until: Instant,
}

pub(crate) struct Trying {
    pub(crate) key: u32,
    pub(crate) attempt: Attempt,
    pub(crate) since: u64,
    pub(crate) until: Option<Instant>,
}

pub(crate) enum Doing {
    Nothing,
    Trying(Box<Trying>),
    Holding(Box<Holding>),
}

pub(crate) struct Client {
    pub(crate) id: usize,
    pub(crate) settings: Settings,
    pub(crate) order: Vec<NodeId>,
    ppm: i64,
    pub(crate) wall_offset: i64,
    bug: Option<ClientBug>,
    seen: u64,
    hints: Hints,
    next_key: u32,
    pub(crate) doing: Doing,
    /// The releases that run in the background, with their keys.
    releases: Vec<(u32, Release)>,
    /// The open requests of attempts and releases, and when the transport gives them up.
    timeouts: Vec<(Instant, Msg)>,
    pub(crate) paused_until: u64,
    pub(crate) timer: Option<u64>,
    pub(crate) rng: Rng,
    /// What the program does with the lock that it holds.
    pub(crate) chosen: Use,
    /// If set, it always works for about this long.
    pub(crate) works_for: Option<u64>,
    /// Always wants the lock shared.
    pub(crate) reads: bool,
    /// Asks for the lock once, and not again.
    pub(crate) once: bool,
    /// After this many steps it drops its first acquire or lock.
    pub(crate) drops_at: Option<u32>,
    steps: u32,
    /// The owner of its last lock.
    pub(crate) owner: Option<OwnerId>,
    pub(crate) won: u64,
    pub(crate) longest_wait_us: u64,
}

/// The effects of a client's step, for the world to carry out and the checker to see.
pub(crate) enum Did {
    Ask(NodeId, Msg, Ask),
    Abandon(Msg),
    Won { began: u64, token: u64 },
    Prolonged { proof_sent: u64 },
    Ended(Outcome),
    Overdue,
    Lost(Loss),
    Dropped,
}

impl Client {
    pub(crate) fn new(
        id: usize,
        settings: Settings,
        order: Vec<NodeId>,
        clocks: (i64, i64),
        bug: Option<ClientBug>,
        rng: Rng,
    ) -> Self {
        Self {
            id,
            settings,
            order,
            ppm: clocks.0,
            wall_offset: clocks.1,
            bug,
            seen: 0,
            hints: Hints::default(),
            next_key: 0,
            doing: Doing::Nothing,
            releases: Vec::new(),
            timeouts: Vec::new(),
            paused_until: 0,
            timer: None,
            rng,
            chosen: Use::ToTheEnd,
            works_for: None,
            reads: false,
            once: false,
            drops_at: None,
            steps: 0,
            owner: None,
            won: 0,
            longest_wait_us: 0,
        }
    }

    pub(crate) fn now(&self, now: u64) -> Now {
        let wall = EPOCH_US.saturating_add(now).saturating_add_signed(self.wall_offset);
        let mono = if self.bug == Some(ClientBug::WallClock) {
            BOOT_US + now as i64 + self.wall_offset
        } else {
            BOOT_US + now as i64 + now as i64 * self.ppm / 1_000_000
        };
        Now { mono: Instant::from_micros(mono), wall: Wall::from_micros(wall) }
    }

    /// The true time at which this client's clock shows `at`, rounded up.
    pub(crate) fn true_time(&self, at: Instant) -> u64 {
        let at = at.micros() - BOOT_US;
        if self.bug == Some(ClientBug::WallClock) {
            return (at - self.wall_offset).max(0) as u64;
        }
        (i128::from(at) * 1_000_000 / i128::from(1_000_000 + self.ppm)).max(0) as u64 + 1
    }

    /// The mode in which it holds or requests the lock.
    pub(crate) fn mode(&self) -> Mode {
        self.settings.mode
    }

    /// Whether this client takes the lock as held.
    pub(crate) fn holds(&self, now: u64) -> bool {
        match &self.doing {
            Doing::Holding(holding) => holding.hold.valid_until(self.now(now).mono).is_some(),
            _ => false,
        }
    }

    /// Whether its program may still be at work: it has not let go, and its last lease would still run.
    pub(crate) fn may_work(&self, now: u64) -> bool {
        matches!(&self.doing, Doing::Holding(holding) if self.now(now).mono < holding.valid_until)
    }

    pub(crate) fn is_idle(&self) -> bool {
        matches!(self.doing, Doing::Nothing)
    }

    /// Whether it was to ask once, and has.
    pub(crate) fn is_done(&self) -> bool {
        self.once && self.next_key > 0
    }

    fn key(&mut self) -> u32 {
        self.next_key += 1;
        self.next_key
    }

    pub(crate) fn acquire(&mut self, now: u64, mode: Mode, wait_us: Option<u64>, did: &mut Vec<Did>) {
        let time = self.now(now);
        self.settings.mode = mode;
        let limit = match wait_us {
            None => WaitLimit::Forever,
            Some(0) => WaitLimit::None,
            Some(us) => WaitLimit::Until(time.mono.plus_us(us)),
        };
        let until = if let WaitLimit::Until(at) = limit { Some(at) } else { None };
        // On one node, the library lets a reader ask from its local queue, without waiting.
        let is_local_reader = self.settings.nodes == 1 && mode == Mode::Shared && limit == WaitLimit::None;
        let plan = Plan {
            settings: self.settings,
            order: self.order.clone(),
            limit,
            seen: self.seen,
            waiting_since: is_local_reader.then(|| time.mono.minus_us(now % TTL_US)),
            // One client in four stands for those that may not, such as one that waits for replicas.
            may_queue_at_once: self.id % 4 != 3,
        };
        let attempt = self.step(now, |client, cx| Attempt::start(plan, client.hints.clone(), cx));
        let key = self.key();
        self.doing = Doing::Trying(Box::new(Trying { key, attempt, since: now, until }));
        self.collect(now, did);
        self.maybe_drop(now, 0, did);
    }

    fn maybe_drop(&mut self, now: u64, steps: u32, did: &mut Vec<Did>) {
        let Some(drops_at) = self.drops_at else { return };
        self.steps += steps;
        if matches!(self.doing, Doing::Nothing) {
            self.drops_at = None; // it was over before
        } else if self.steps >= drops_at {
            self.drops_at = None;
            self.release(now, did);
            did.push(Did::Dropped);
        }
    }

    /// A step of the protocol's machines.
    fn step<T>(&mut self, now: u64, step: impl FnOnce(&mut Self, &mut Context<'_>) -> T) -> T {
        let (now, mut rng) = (self.now(now), self.rng);
        let only = (self.bug == Some(ClientBug::OneOwner)).then_some(self.id as u128);
        let mut bits = || only.unwrap_or_else(|| rng.bits());
        let result = step(self, &mut Context { now, bits: &mut bits });
        self.rng = rng;
        result
    }

    pub(crate) fn release(&mut self, now: u64, did: &mut Vec<Did>) {
        self.step(now, |client, cx| match &mut client.doing {
            Doing::Holding(holding) => holding.hold.release(),
            Doing::Trying(trying) => trying.attempt.cancel(cx),
            Doing::Nothing => {}
        });
        self.collect(now, did);
        if let Doing::Holding(_) = self.doing {
            self.doing = Doing::Nothing;
        }
    }

    /// The program dies and sends nothing more.
    pub(crate) fn die(&mut self) {
        self.releases.clear();
        self.timeouts.clear();
        self.doing = Doing::Nothing;
    }

    pub(crate) fn on_reply(&mut self, now: u64, msg: Msg, reply: Reply, did: &mut Vec<Did>) {
        self.timeouts.retain(|(_, open)| *open != msg);
        self.step(now, |client, cx| {
            if let Some((_, release)) = client.releases.iter_mut().find(|(key, _)| *key == msg.key) {
                release.on_reply(cx, msg.id, reply.clone());
            }
        });
        self.step(now, |client, cx| match &mut client.doing {
            Doing::Trying(trying) if trying.key == msg.key => trying.attempt.on_reply(cx, msg.id, reply),
            Doing::Holding(holding) if holding.key == msg.key => holding.hold.on_reply(cx, msg.id, reply),
            _ => {}
        });
        self.collect(now, did);
        self.maybe_drop(now, 1, did);
    }

    pub(crate) fn on_time(&mut self, now: u64, did: &mut Vec<Did>) {
        let mono = self.now(now).mono;
        while let Some((_, msg)) = self.timeouts.iter().copied().find(|(at, _)| *at <= mono) {
            self.on_reply(now, msg, Reply::Failed(Failure::new(FailureKind::Unknown, "no answer")), did);
        }
        self.step(now, |client, cx| client.releases.iter_mut().for_each(|(_, release)| release.on_time(cx)));
        self.step(now, |client, cx| match &mut client.doing {
            Doing::Trying(trying) => trying.attempt.on_time(cx),
            Doing::Holding(holding) => holding.hold.on_time(cx),
            Doing::Nothing => {}
        });
        self.collect(now, did);
        self.maybe_drop(now, 1, did);
    }

    pub(crate) fn deadline(&self) -> Option<u64> {
        let at = match &self.doing {
            Doing::Trying(trying) => trying.attempt.deadline(),
            Doing::Holding(holding) => holding.hold.deadline(),
            Doing::Nothing => None,
        };
        let releases = self.releases.iter().filter_map(|(_, release)| release.deadline());
        releases.chain(at).chain(self.timeouts.iter().map(|(at, _)| *at)).min().map(|at| self.true_time(at))
    }

    /// Collects the machine's effects and its outcome.
    fn collect(&mut self, now: u64, did: &mut Vec<Did>) {
        let (client, mode) = (self.id, self.settings.mode);
        let (key, effects): (u32, Vec<Effect>) = match &mut self.doing {
            Doing::Trying(trying) => (trying.key, std::iter::from_fn(|| trying.attempt.effect()).collect()),
            Doing::Holding(holding) => (holding.key, std::iter::from_fn(|| holding.hold.effect()).collect()),
            Doing::Nothing => (0, Vec::new()),
        };
        let msg = |id| Msg { client, key, id, mode };
        let is_trying = matches!(self.doing, Doing::Trying(_));
        for effect in effects {
            match effect {
                Effect::Send { id, node, command, answer_by } => {
                    self.timeouts.extend(answer_by.filter(|_| is_trying).map(|at| (at, msg(id))));
                    did.push(Did::Ask(node, msg(id), Ask::Plain(command)));
                }
                Effect::Keep { id, node, command, answer_by } => {
                    let answer_by = answer_by.filter(|_| self.bug != Some(ClientBug::NeverTimesOut));
                    self.timeouts.extend(answer_by.map(|at| (at, msg(id))));
                    did.push(Did::Ask(node, msg(id), Ask::Keep(command)));
                }
                Effect::Look { id, node, .. } => did.push(Did::Ask(node, msg(id), Ask::Look)),
                Effect::Abandon(id) | Effect::Withdraw { id, .. } => did.push(Did::Abandon(msg(id))),
                Effect::Release { owner, nodes } => {
                    let key = self.key();
                    self.releases
                        .push((key, Release::start(self.settings, owner, &nodes, self.now(now).mono)));
                }
            }
        }
        self.releases.retain_mut(|(key, release)| {
            while let Some(Effect::Send { id, node, command, answer_by }) = release.effect() {
                let msg = Msg { client, key: *key, id, mode };
                self.timeouts.extend(answer_by.map(|at| (at, msg)));
                did.push(Did::Ask(node, msg, Ask::Plain(command)));
            }
            release.deadline().is_some()
        });
        self.outcome(now, did);
    }

    fn outcome(&mut self, now: u64, did: &mut Vec<Did>) {
        let mono = self.now(now).mono;
        let resumed = self.paused_until > 0 && now < self.paused_until + 10_000;
        match &mut self.doing {
            Doing::Trying(trying) => {
                let late = trying.until.is_some_and(|until| until.plus_us(50_000) < mono);
                self.hints.clone_from(trying.attempt.hints());
                let (overdue, since, key) = (late && !resumed, trying.since, trying.key);
                match trying.attempt.outcome() {
                    Some(Outcome::Won(grant)) => {
                        self.won += 1;
                        self.longest_wait_us = self.longest_wait_us.max(now - since);
                        self.seen = self.seen.max(grant.token);
                        let began = self.true_time(grant.started).saturating_sub(2);
                        did.push(Did::Won { began, token: grant.token });
                        self.hold(now, key, &grant);
                        self.collect(now, did);
                    }
                    Some(outcome) => {
                        if overdue {
                            did.push(Did::Overdue);
                        }
                        self.doing = Doing::Nothing;
                        did.push(Did::Ended(outcome));
                    }
                    None if overdue => did.push(Did::Overdue),
                    None => {}
                }
            }
            Doing::Holding(holding) => {
                let valid_until = holding.hold.valid_until(Instant::from_micros(i64::MIN));
                if let Some(until) = valid_until.filter(|until| *until != holding.valid_until) {
                    holding.valid_until = until;
                    let (ttl, drift) = (TTL_US, TTL_US / 100 + 2_000);
                    let proof_sent = self.true_time(until.minus_us(ttl - drift));
                    did.push(Did::Prolonged { proof_sent });
                }
                let Doing::Holding(holding) = &mut self.doing else { return };
                if let Some(loss) = holding.hold.loss() {
                    // The program lets go with its next step.
                    did.push(Did::Lost(loss));
                    if self.bug == Some(ClientBug::ReleasesAtLoss) {
                        holding.hold.release();
                        self.collect(now, did);
                    }
                }
            }
            Doing::Nothing => {}
        }
    }

    fn hold(&mut self, now: u64, key: u32, grant: &Grant) {
        let chosen = self.choose_use();
        let renews = chosen != Use::ToTheEnd;
        let hold = self.step(now, |client, cx| Hold::new(client.settings, grant, renews, cx));
        let valid_until = hold.valid_until(Instant::from_micros(i64::MIN)).unwrap_or(grant.valid_until);
        self.doing =
            Doing::Holding(Box::new(Holding { key, hold, since: now, broken_at: None, valid_until }));
        self.chosen = chosen;
        self.owner = Some(grant.owner);
    }

    fn choose_use(&mut self) -> Use {
        if let Some(us) = self.works_for {
            return Use::Work(self.rng.range(us / 2, us));
        }
        match self.rng.range(0, 100) {
            0..60 => Use::Work(self.rng.range(5_000, 600_000)),
            60..87 => Use::Work(self.rng.range(600_000, 3 * TTL_US)),
            _ => Use::ToTheEnd,
        }
    }
}
