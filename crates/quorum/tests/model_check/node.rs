//! A node: the core's transactions and token issuer. The queue is a simple list, since the core's cannot be cloned.

use std::hash::{Hash, Hasher};

use lockfence_core::clock::{Instant, Now, Ttl, Wall};
use lockfence_core::codec::Changes;
use lockfence_core::error::Refusal;
use lockfence_core::event::Event;
use lockfence_core::ids::{Mode, Owner, Token};
use lockfence_core::lock::{Holder, Lock};
use lockfence_core::owner::OwnerName;
use lockfence_core::request::Break;
use lockfence_core::token::Issuer;
use lockfence_core::transaction::Transaction;
use lockfence_quorum::{Command, Contention, Failure, FailureKind, OwnerId, Reply};

use crate::setup::{KEEP_US, NodeBug, Setup, TICK_US, at};
use crate::state::Key;

/// The holder at the beginning, which is neither of the clients.
const STRANGER: OwnerId = OwnerId(1);

/// A position in the queue: one blocked request, a place, or both.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(crate) struct Waiting {
    owner: OwnerId,
    mode: Mode,
    /// The blocked request.
    pub(crate) key: Option<Key>,
    /// When that request times out.
    until: Option<Instant>,
    place_ends: Option<Instant>,
}

#[derive(Clone, Copy, Debug)]
pub(crate) struct Asked {
    pub(crate) key: Key,
    pub(crate) command: Command,
    pub(crate) keeps: bool,
    pub(crate) mode: Mode,
}

pub(crate) type Answers = Vec<(Key, Reply)>;

#[derive(Clone, Debug)]
pub(crate) struct Node {
    /// The ttl in every request.
    ttl: Ttl,
    lock: Lock,
    issuer: Issuer,
    quarantine_ends: Instant,
    pub(crate) waiting: Vec<Waiting>,
}

/// What distinguishes two states of a node. The start of a lease and the issuer's limits for restored records do not.
#[derive(PartialEq, Eq, Hash)]
struct Essence<'n> {
    counter: u64,
    holders: Vec<(OwnerId, u64, Instant, Mode)>,
    high: u64,
    floor: u64,
    quarantine_ends: Instant,
    waiting: &'n [Waiting],
}

impl Node {
    /// A node whose lock has had `counter` as its last token.
    pub(crate) fn new(counter: u64, setup: &Setup) -> Self {
        let mut lock = Lock::default();
        if counter > 0 {
            lock.apply(&Event::Broken { counter, at: Instant::default() });
        }
        Self {
            ttl: Ttl::from_ms(setup.ttl_ms()).unwrap(),
            lock,
            issuer: Issuer::default(),
            quarantine_ends: Instant::default(),
            waiting: Vec::new(),
        }
    }

    fn essence(&self) -> Essence<'_> {
        let holder = |holder: Holder<'_>| (owner_of(holder), holder.token, holder.lease.ends, holder.mode);
        Essence {
            counter: self.lock.counter(),
            holders: self.lock.holders().map(holder).collect(),
            high: self.issuer.highest(),
            floor: self.issuer.floor(),
            quarantine_ends: self.quarantine_ends,
            waiting: &self.waiting,
        }
    }

    /// Raises the floor as a start did, that many ticks before the beginning.
    pub(crate) fn restarted(&mut self, ticks_ago: u64) {
        let now = at(0, 0);
        self.issuer.start(Now { wall: Wall::from_micros(now.wall.micros() - ticks_ago * TICK_US), ..now });
    }

    /// The same node with the lock held by [`STRANGER`].
    pub(crate) fn taken(mut self) -> Self {
        self.ask(at(0, 0), STRANGER, Mode::Exclusive, None);
        self
    }

    /// Whether [`STRANGER`] still has the lock.
    pub(crate) fn is_taken(&self) -> bool {
        self.lock.holders().any(|holder| owner_of(holder) == STRANGER)
    }

    /// [`STRANGER`] releases the lock.
    pub(crate) fn left(&mut self, now: Now, answers: &mut Answers) {
        let name = STRANGER.to_string();
        self.transact(now, |transaction| transaction.release(Owner::new(name.as_bytes()).unwrap()));
        self.serve(now, answers);
    }

    /// Carries out a request and returns its reply, or `None` if it waits. Replies to waiters are added to `answers`.
    pub(crate) fn handle(
        &mut self,
        setup: &Setup,
        now: Now,
        asked: Asked,
        answers: &mut Answers,
    ) -> Option<Reply> {
        self.serve(now, answers);
        let reply =
            match asked.command {
                Command::Acquire { owner, min_token, wait_ms, .. } => {
                    let until = wait_ms.map(|ms| (ms > 0).then(|| now.mono.plus_ms(ms)));
                    self.acquire(setup, now, asked, owner, min_token, until)
                }
                Command::Extend { owner, min_token } => {
                    Some(self.extend(setup, now, asked.mode, owner, min_token))
                }
                Command::Resume { .. } => panic!("no client of the model resumes a lock"),
                Command::Release { owner } => {
                    let name = owner.to_string();
                    while let Some(at) = self.waiting.iter().position(|waiting| waiting.owner == owner) {
                        let withdrawn = self.waiting.remove(at);
                        self.dismiss(withdrawn.key, now, answers);
                    }
                    Some(Reply::Done(self.transact(now, |transaction| {
                        transaction.release(Owner::new(name.as_bytes()).unwrap())
                    })))
                }
                Command::Check { token } => {
                    let is_current = |token| self.lock.check(token, now.mono).is_ok();
                    Some(Reply::Done(Token::new(token).is_some_and(is_current)))
                }
            };
        self.serve(now, answers);
        reply
    }

    /// Whether that owner holds the lock or waits for it.
    pub(crate) fn knows(&self, owner: OwnerId) -> bool {
        self.lock.holders().any(|holder| owner_of(holder) == owner)
            || self.waiting.iter().any(|waiting| waiting.owner == owner)
    }

    /// LOCK.BREAK.
    pub(crate) fn break_lock(&mut self, now: Now, answers: &mut Answers) {
        self.transact(now, |transaction| transaction.break_holders(Break::default()));
        self.serve(now, answers);
    }

    /// A restart without data. The waiters do not notice.
    pub(crate) fn forget(&mut self, setup: &Setup, now: Now) {
        *self = Self::new(0, setup);
        if setup.node_bug == Some(NodeBug::ForgetsAndGrants) {
            return;
        }
        if setup.node_bug != Some(NodeBug::NoFloor) {
            self.issuer.start(now);
        }
        if setup.quarantine {
            self.quarantine_ends = now.mono.plus_ms(setup.ttl_ms());
        }
    }

    /// The client has closed the connection of that request.
    pub(crate) fn close(&mut self, key: Key, now: Now, answers: &mut Answers) {
        self.waiting.retain(|waiting| waiting.key != Some(key));
        self.serve(now, answers);
    }

    /// Removes holders whose lease has ended, as the module's timer does.
    pub(crate) fn tidy(&mut self, now: Now) {
        for owner in self.lock.expired(now.mono) {
            self.lock.apply(&Event::Ended { owner: OwnerName::new(&owner), at: now.mono });
        }
    }

    /// Whether the timer has something to do for the waiters.
    pub(crate) fn is_due(&self, now: Now) -> bool {
        let is_over = |at: Option<Instant>| at.is_some_and(|at| at <= now.mono);
        self.waiting.iter().any(|waiting| is_over(waiting.until) || is_over(waiting.place_ends))
            || self.next_in_turn(now).is_some_and(|first| first.key.is_some())
    }

    /// The owner for which the lock is reserved.
    pub(crate) fn reserved_for(&self, now: Now) -> Option<OwnerId> {
        self.next_in_turn(now).filter(|first| first.key.is_none()).map(|first| first.owner)
    }

    fn next_in_turn(&self, now: Now) -> Option<&Waiting> {
        self.waiting.first().filter(|first| now.mono >= self.quarantine_ends && self.fits(now, first))
    }

    fn fits(&self, now: Now, first: &Waiting) -> bool {
        let name = first.owner.to_string();
        let holds = self.lock.live_holder(OwnerName::new(name.as_bytes()), now.mono).is_some();
        holds || self.lock.fits(first.mode, now.mono)
    }

    /// Ends the places and requests whose time has passed, and grants the lock to the first waiters if it is free.
    pub(crate) fn serve(&mut self, now: Now, answers: &mut Answers) {
        let is_over = |at: Option<Instant>| at.is_some_and(|at| at <= now.mono);
        while let Some(at) = self.waiting.iter().position(|waiting| is_over(waiting.place_ends)) {
            let ended = self.waiting.remove(at);
            self.dismiss(ended.key, now, answers);
        }
        while let Some(&Waiting { owner, mode, key: Some(key), .. }) = self.next_in_turn(now) {
            self.waiting.remove(0);
            let reply = self.ask(now, owner, mode, None);
            answers.push((key, reply.unwrap_or_else(|| Reply::Taken(self.contention(now)))));
        }
        while let Some(waiting) = self.waiting.iter_mut().find(|waiting| is_over(waiting.until)) {
            waiting.until = None;
            let key = waiting.key.take();
            self.waiting.retain(|waiting| waiting.key.is_some() || waiting.place_ends.is_some());
            self.dismiss(key, now, answers);
        }
    }

    fn dismiss(&self, key: Option<Key>, now: Now, answers: &mut Answers) {
        answers.extend(key.map(|key| (key, Reply::Taken(self.contention(now)))));
    }

    /// Puts a request into its owner's place, or at the end of the queue.
    fn enqueue(&mut self, new: Waiting) {
        let shares =
            |old: &&mut Waiting| old.owner == new.owner && old.place_ends.or(new.place_ends).is_some();
        let Some(old) = self.waiting.iter_mut().find(shares) else { return self.waiting.push(new) };
        old.place_ends = new.place_ends.or(old.place_ends);
        if new.key.is_some() {
            (old.key, old.until) = (new.key, new.until);
        }
    }

    fn acquire(
        &mut self,
        setup: &Setup,
        now: Now,
        asked: Asked,
        owner: OwnerId,
        min_token: Option<u64>,
        until: Option<Option<Instant>>,
    ) -> Option<Reply> {
        if setup.node_bug == Some(NodeBug::WriterBesideReaders)
            && (asked.mode, self.lock.mode()) == (Mode::Exclusive, Mode::Shared)
        {
            self.lock.apply(&Event::Broken { counter: self.lock.counter(), at: now.mono });
        }
        let holds = self.lock.live_holder(OwnerName::new(owner.to_string().as_bytes()), now.mono).is_some();
        let queues = until.is_some() || asked.keeps;
        let quarantined = now.mono < self.quarantine_ends && queues;
        let is_reserved = self.reserved_for(now) == Some(owner);
        if is_reserved {
            self.waiting.remove(0);
        }
        if ((self.waiting.is_empty() && !quarantined) || holds || is_reserved)
            && let Some(reply) = self.ask(now, owner, asked.mode, min_token)
        {
            return Some(reply);
        }
        if queues {
            let (key, place_ends) =
                (until.map(|_| asked.key), asked.keeps.then(|| now.mono.plus_us(KEEP_US)));
            self.enqueue(Waiting { owner, mode: asked.mode, key, until: until.flatten(), place_ends });
        }
        until.is_none().then(|| Reply::Taken(self.contention(now)))
    }

    /// ACQUIRE without WAIT. `None` if the lock is held.
    fn ask(&mut self, now: Now, owner: OwnerId, mode: Mode, min_token: Option<u64>) -> Option<Reply> {
        let name = owner.to_string();
        let mut request =
            lockfence_core::request::Acquire::new(Owner::new(name.as_bytes()).unwrap(), self.ttl);
        request.mode = mode;
        request.min_token = min_token.and_then(Token::new);
        match self.transact(now, |transaction| transaction.acquire(&request)) {
            Ok(Some(grant)) => Some(Reply::Granted { token: grant.token.get(), free_slots: 0 }),
            Ok(None) => None,
            Err(refusal) => Some(Reply::Failed(failure(&refusal))),
        }
    }

    fn extend(&mut self, setup: &Setup, now: Now, mode: Mode, owner: OwnerId, min: Option<u64>) -> Reply {
        let name = owner.to_string();
        let (token, ttl) = (min.and_then(Token::new), self.ttl);
        match self
            .transact(now, |transaction| transaction.extend(Owner::new(name.as_bytes()).unwrap(), ttl, token))
        {
            Ok(true) => return Reply::Done(true),
            Ok(false) => {}
            Err(refusal) => return Reply::Failed(failure(&refusal)),
        }
        let bug = if min.is_some() { NodeBug::ConfirmReacquires } else { NodeBug::RenewalReacquires };
        let reacquires = setup.node_bug == Some(bug);
        Reply::Done(reacquires && matches!(self.ask(now, owner, mode, min), Some(Reply::Granted { .. })))
    }

    fn contention(&self, now: Now) -> Contention {
        let holder = self.lock.live(now.mono).next();
        Contention {
            owner: holder.map(|holder| holder.owner.bytes().to_vec().into()),
            ttl_ms: 0, // it decides only how soon a lost try ends
            waiters: self.waiting.len() as u64,
        }
    }

    /// A transaction of the core on the lock.
    fn transact<R>(&mut self, now: Now, work: impl FnOnce(&mut Transaction<'_, ()>) -> R) -> R {
        let Self { lock, issuer, quarantine_ends, .. } = self;
        let (mut changes, mut answers) = (Changes::default(), Vec::new());
        work(&mut Transaction {
            lock,
            queue: None,
            issuer,
            now,
            quarantine_ends: *quarantine_ends,
            changes: &mut changes,
            answers: &mut answers,
        })
    }
}

impl PartialEq for Node {
    fn eq(&self, other: &Self) -> bool {
        self.essence() == other.essence()
    }
}

impl Eq for Node {}

impl Hash for Node {
    fn hash<H: Hasher>(&self, hasher: &mut H) {
        self.essence().hash(hasher);
    }
}

fn owner_of(holder: Holder<'_>) -> OwnerId {
    let name = holder.owner.bytes();
    OwnerId(u128::from_str_radix(std::str::from_utf8(&name).unwrap(), 16).unwrap())
}

/// The client's view of the server's error.
fn failure(refusal: &Refusal) -> Failure {
    let kind = match refusal {
        Refusal::MinTokenTooFarAhead { .. } => FailureKind::TooFarAhead,
        Refusal::Quarantine { .. } => FailureKind::Refused,
        _ => FailureKind::Fatal,
    };
    Failure::new(kind, "")
}
