//! A node: the module's own core (transactions, queue, token issuer, stored records), a clock, and crashes.

use lockfence_core::clock::{Instant, Now, Ttl, Wall};
use lockfence_core::codec::{Changes, read_highest, read_lock, write_highest, write_lock};
use lockfence_core::error::Refusal;
use lockfence_core::event::Event;
use lockfence_core::ids::{Mode, Owner, Token};
use lockfence_core::lock::{Holder, Lock};
use lockfence_core::queue::{Outcome, Place, Queue, Request, Waiter};
use lockfence_core::request::{Acquire, Break, Wait};
use lockfence_core::token::Issuer;
use lockfence_core::transaction::{self, Transaction};
use lockfence_core::wait_queues::{Departure, WaitQueues};
use lockfence_quorum::{Command, Contention, Failure, FailureKind, KEEP_MS, OwnerId, Reply};

use crate::{Ask, Msg, TTL_US};

/// The wall clock when the world begins.
pub(crate) const EPOCH_US: u64 = 1_764_428_400_000_000;

const KEY: &[u8] = b"lock";

/// A deliberate bug in a node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum NodeBug {
    /// A renewal by EXTEND grants a new lease if the old one has ended.
    ExtendReacquires,
    /// It restarts without data, and grants at once and without a restart floor.
    ForgetsAndGrants,
    /// It grants a writer the lock while readers hold it.
    WriterBesideReaders,
}

/// Clocks and settings of a node.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Make {
    pub(crate) ppm: i64,
    pub(crate) wall_offset: i64,
    pub(crate) quarantine_ms: u64,
    pub(crate) bug: Option<NodeBug>,
}

/// Lost in every crash.
#[derive(Default)]
struct Memory {
    issuer: Issuer,
    lock: Lock,
    /// A request that arrives twice waits twice: each has a number.
    queues: WaitQueues<(Msg, u64)>,
    last_arrival: u64,
    quarantine_ends: Instant,
}

/// Kept in a crash, unless the disk is lost too.
#[derive(Clone, Default)]
struct Disk {
    lock: Option<Vec<u8>>,
    highest: Option<Vec<u8>>,
}

pub(crate) struct Node {
    make: Make,
    /// How far its monotonic clock was moved: a fault that no clock should have.
    jumped: i64,
    wall_offset: i64,
    pub(crate) up: bool,
    memory: Memory,
    disk: Disk,
    /// Closed connections: a WAIT that arrives on one later must not queue.
    closed: Vec<Msg>,
}

impl Node {
    pub(crate) fn new(make: Make) -> Self {
        Self {
            make,
            jumped: 0,
            wall_offset: make.wall_offset,
            up: true,
            memory: Memory::default(),
            disk: Disk::default(),
            closed: Vec::new(),
        }
    }

    fn mono(&self, now: u64) -> i64 {
        now as i64 + now as i64 * self.make.ppm / 1_000_000 + self.jumped
    }

    /// The true time at which the node's clock shows `mono`.
    fn true_time(&self, mono: Instant) -> u64 {
        let mono =
            i128::from(mono.micros() - self.jumped) * 1_000_000 / i128::from(1_000_000 + self.make.ppm);
        u64::try_from(mono.max(0)).unwrap_or(u64::MAX - 1) + 1
    }

    fn now(&self, now: u64) -> Now {
        let wall = EPOCH_US.saturating_add(now).saturating_add_signed(self.wall_offset);
        Now { mono: Instant::from_micros(self.mono(now)), wall: Wall::from_micros(wall) }
    }

    pub(crate) fn step_wall(&mut self, to: i64) {
        self.wall_offset = to;
    }

    pub(crate) fn jump_mono(&mut self, by: i64) {
        self.jumped += by;
    }

    /// Whether it keeps a lease over a restart by its wall clock alone.
    pub(crate) fn has_no_quarantine(&self) -> bool {
        self.make.quarantine_ms == 0
    }

    pub(crate) fn is_held(&self, now: u64) -> bool {
        self.up && self.memory.lock.live(self.now(now).mono).next().is_some()
    }

    /// Whether there is no lease except that of `owner`, and no waiter.
    pub(crate) fn is_clear_but_for(&self, owner: Option<OwnerId>) -> bool {
        self.waiters() == 0 && self.has_no_lease_but(owner)
    }

    pub(crate) fn has_no_lease_but(&self, owner: Option<OwnerId>) -> bool {
        let is_owner = |holder: Holder<'_>| {
            owner.is_some_and(|owner| *holder.owner.bytes() == *owner.to_string().as_bytes())
        };
        self.memory.lock.holders().all(is_owner)
    }

    pub(crate) fn waiters(&self) -> usize {
        self.memory.queues.len()
    }

    pub(crate) fn waiting_owners(&self) -> Vec<Vec<u8>> {
        let waiters = self.memory.queues.queue(0, KEY).into_iter().flat_map(|queue| queue.iter());
        waiters.map(|waiter| waiter.owner.to_vec()).collect()
    }

    pub(crate) fn grants(&self, now: u64) -> bool {
        self.up && self.now(now).mono >= self.memory.quarantine_ends
    }

    /// A crash: the queue is lost, and without the disk everything else too. Returns the requests whose connection
    /// ended.
    pub(crate) fn crash(&mut self, forgets: bool) -> Vec<Msg> {
        self.up = false;
        if forgets {
            self.disk = Disk::default();
        }
        let waiters = self.memory.queues.take_key(0, KEY);
        self.memory = Memory::default();
        waiters.iter().flat_map(blocked).collect()
    }

    pub(crate) fn restart(&mut self, true_now: u64) {
        self.up = true;
        let now = self.now(true_now);
        let forgot = self.disk.lock.is_none();
        if let Some(bytes) = &self.disk.highest {
            self.memory.issuer.observe(read_highest(bytes).expect("what was written is read"));
        }
        if let Some(bytes) = &self.disk.lock {
            self.memory.lock = read_lock(bytes, now).expect("what was written is read");
            self.memory.issuer.observe(self.memory.lock.counter());
        }
        if forgot && self.make.bug == Some(NodeBug::ForgetsAndGrants) {
            return;
        }
        self.memory.issuer.start(now);
        if self.make.quarantine_ms > 0 {
            self.memory.quarantine_ends = now.mono.plus_ms(self.make.quarantine_ms);
        }
    }

    pub(crate) fn close(&mut self, msg: Msg, true_now: u64) {
        self.closed.push(msg);
        let waiters = self.memory.queues.queue(0, KEY).into_iter().flat_map(|queue| queue.iter());
        let handles = waiters.flat_map(|waiter| &waiter.requests).map(|request| request.handle);
        let closed: Vec<_> = handles.filter(|handle| handle.0 == msg).collect();
        for handle in closed {
            self.memory.queues.disconnect(handle, self.now(true_now).mono);
        }
    }

    /// A transaction of the core on the lock, as the module runs it.
    fn transact<R>(
        &mut self,
        now: Now,
        answers: &mut Vec<(Msg, Reply)>,
        work: impl FnOnce(&mut Transaction<'_, (Msg, u64)>) -> R,
    ) -> R {
        let Memory { issuer, lock, queues, quarantine_ends, .. } = &mut self.memory;
        let (mut changes, mut answered) = (Changes::default(), Vec::new());
        let (queue, quarantine_ends) = (queues.queue_mut(0, KEY), *quarantine_ends);
        let result = work(&mut Transaction {
            lock,
            queue,
            issuer,
            now,
            quarantine_ends,
            changes: &mut changes,
            answers: &mut answered,
        });
        queues.settle(0, KEY, &answered, |queue| next_check(lock, queue, quarantine_ends, now));
        for answer in answered {
            answers.extend(blocked(&answer.waiter).map(|msg| (msg, reply(answer.outcome.clone()))));
        }
        if !changes.is_empty() {
            self.write(now);
        }
        result
    }

    fn write(&mut self, now: Now) {
        let (mut lock, mut highest) = (Vec::new(), Vec::new());
        write_lock(&mut lock, &self.memory.lock, now);
        write_highest(&mut highest, self.memory.issuer.highest());
        self.disk = Disk { lock: Some(lock), highest: Some(highest) };
    }

    /// An administrator's LOCK.BREAK.
    pub(crate) fn break_lock(&mut self, true_now: u64, answers: &mut Vec<(Msg, Reply)>) {
        let now = self.now(true_now);
        self.transact(now, answers, |transaction| transaction.break_holders(Break::default()));
    }

    /// An administrator's DEL: the waiters get an error and ask again.
    pub(crate) fn delete(&mut self, answers: &mut Vec<(Msg, Reply)>) {
        self.memory.issuer.record_removed(self.memory.lock.counter());
        self.memory.lock = Lock::default();
        self.disk.lock = None;
        for waiter in self.memory.queues.take_key(0, KEY) {
            answers.extend(blocked(&waiter).map(|msg| (msg, reply(Outcome::LockLost))));
        }
    }

    /// Carries out a request and returns its reply, or `None` if it waits. Replies to waiters are added to `answers`.
    pub(crate) fn handle(
        &mut self,
        true_now: u64,
        msg: Msg,
        ask: Ask,
        answers: &mut Vec<(Msg, Reply)>,
    ) -> Option<Reply> {
        let now = self.now(true_now);
        let Some(command) = ask.command() else { return Some(self.info(now)) };
        match command {
            Command::Acquire { owner, min_token, wait_ms, waited_ms } => {
                let name = owner.to_string();
                let mut request = Acquire::new(Owner::new(name.as_bytes())?, ttl());
                request.mode = msg.mode;
                request.waited_ms = waited_ms;
                request.keep_ms = matches!(ask, Ask::Keep(_)).then_some(KEEP_MS as u32);
                request.min_token = min_token.and_then(Token::new);
                request.wait = wait_ms.map(|ms| if ms == 0 { Wait::Forever } else { Wait::Ms(ms) });
                self.acquire(now, msg, &request, answers)
            }
            Command::Extend { owner, min_token } => Some(self.extend(now, msg, owner, min_token, answers)),
            Command::Resume { .. } => panic!("no simulated client resumes a lock"),
            Command::Release { owner } => {
                let name = owner.to_string();
                let owner = Owner::new(name.as_bytes())?;
                Some(Reply::Done(self.transact(now, answers, |transaction| transaction.release(owner))))
            }
            Command::Check { token } => Some(Reply::Done(self.holds(token, now))),
        }
    }

    fn acquire(
        &mut self,
        now: Now,
        msg: Msg,
        request: &Acquire<'_>,
        answers: &mut Vec<(Msg, Reply)>,
    ) -> Option<Reply> {
        let beside = self.make.bug == Some(NodeBug::WriterBesideReaders)
            && msg.mode == Mode::Exclusive
            && self.memory.lock.mode() == Mode::Shared;
        if beside {
            self.memory.lock = forgot_its_holders(&self.memory.lock, now);
        }
        match self.transact(now, answers, |transaction| transaction.acquire(request)) {
            Ok(Some(grant)) => Some(Reply::Granted { token: grant.token.get(), free_slots: 0 }),
            Err(refusal) => Some(Reply::Failed(failure(&refusal))),
            Ok(None) if request.wait.is_some() => {
                if !self.closed.contains(&msg) {
                    self.enqueue(now, msg, request);
                }
                None
            }
            Ok(None) => {
                if request.queues() {
                    self.enqueue(now, msg, request);
                }
                Some(Reply::Taken(self.contention(now)))
            }
        }
    }

    fn enqueue(&mut self, now: Now, msg: Msg, request: &Acquire<'_>) {
        self.memory.last_arrival += 1;
        let blocked = request.wait.map(|wait| Request {
            ttl: request.ttl,
            min_token: request.min_token,
            with_info: true,
            keeps: request.keep_ms.is_some(),
            until: if let Wait::Ms(ms) = wait { Some(now.mono.plus_ms(ms)) } else { None },
            client_id: 0,
            handle: (msg, self.memory.last_arrival),
        });
        let waiter = Waiter {
            owner: request.owner.bytes().into(),
            mode: request.mode,
            since: now.mono,
            waited_ms: 0,
            place: request.keep_ms.map(|ms| Place { ends: now.mono.plus_ms(ms.into()), client_id: 0 }),
            requests: blocked.into_iter().collect(),
        };
        let Memory { lock, queues, quarantine_ends, .. } = &mut self.memory;
        queues.enqueue(0, KEY, waiter, |queue| next_check(lock, queue, *quarantine_ends, now));
    }

    fn extend(
        &mut self,
        now: Now,
        msg: Msg,
        owner: OwnerId,
        min: Option<u64>,
        answers: &mut Vec<(Msg, Reply)>,
    ) -> Reply {
        let name = owner.to_string();
        let Some(owner) = Owner::new(name.as_bytes()) else { return Reply::Done(false) };
        let min_token = min.and_then(Token::new);
        match self.transact(now, answers, |transaction| transaction.extend(owner, ttl(), min_token)) {
            Ok(true) => return Reply::Done(true),
            Ok(false) => {}
            Err(refusal) => return Reply::Failed(failure(&refusal)),
        }
        if self.make.bug != Some(NodeBug::ExtendReacquires) || min_token.is_some() {
            return Reply::Done(false);
        }
        let request = Acquire { min_token, mode: msg.mode, ..Acquire::new(owner, ttl()) };
        let granted = self.transact(now, answers, |transaction| transaction.acquire(&request));
        Reply::Done(matches!(granted, Ok(Some(_))))
    }

    /// FENCE.CHECK.
    fn holds(&self, token: u64, now: Now) -> bool {
        Token::new(token).is_some_and(|token| self.memory.lock.check(token, now.mono).is_ok())
    }

    /// LOCK.INFO.
    fn info(&self, now: Now) -> Reply {
        if self.memory.lock.live(now.mono).count() > 1 {
            return Reply::Done(false);
        }
        Reply::Taken(contention(transaction::contention::<()>(Some(&self.memory.lock), None, now.mono)))
    }

    fn contention(&self, now: Now) -> Contention {
        let queue = self.memory.queues.queue(0, KEY);
        contention(transaction::contention(Some(&self.memory.lock), queue, now.mono))
    }

    /// Grants the lock to the first waiters if it is free, and answers those whose deadline has passed.
    pub(crate) fn serve(&mut self, true_now: u64, answers: &mut Vec<(Msg, Reply)>) {
        let now = self.now(true_now);
        if !self.memory.queues.due_checks(now.mono, 1).is_empty() {
            self.transact(now, answers, |transaction| transaction.serve_queue());
        }
        while let Some((_, departure)) = self.memory.queues.take_timed_out(now.mono) {
            let requests = match departure {
                Departure::Waiter(waiter) => waiter.requests,
                Departure::Request(request) => vec![request],
            };
            answers.extend(
                requests.iter().map(|request| (request.handle.0, Reply::Taken(self.contention(now)))),
            );
        }
    }

    /// When the node's timer is due next.
    pub(crate) fn wakes_at(&self, now: u64) -> Option<u64> {
        self.memory.queues.next_due().map(|due| self.true_time(due).max(now + 1))
    }
}

fn blocked(waiter: &Waiter<(Msg, u64)>) -> impl Iterator<Item = Msg> {
    waiter.requests.iter().map(|request| request.handle.0)
}

fn ttl() -> Ttl {
    Ttl::from_ms(TTL_US / 1000).expect("a lease in range")
}

/// When the queue must be checked again.
fn next_check(lock: &Lock, queue: &Queue<(Msg, u64)>, quarantine_ends: Instant, now: Now) -> Instant {
    let at = transaction::next_check(Some(lock), queue, now.mono).max(quarantine_ends);
    if at > now.mono { at } else { now.mono.plus_ms(1_000) }
}

/// The same lock with its counter, but without holders.
fn forgot_its_holders(lock: &Lock, now: Now) -> Lock {
    let mut lock = lock.clone();
    lock.apply(&Event::Broken { counter: lock.counter(), at: now.mono });
    lock
}

fn contention(standing: lockfence_core::queue::Contention) -> Contention {
    let owner = standing.owner.map(|owner| Vec::from(owner).into());
    Contention { owner, ttl_ms: standing.ttl_ms, waiters: standing.waiters as u64 }
}

fn reply(outcome: Outcome) -> Reply {
    match outcome {
        Outcome::Granted(grant) => Reply::Granted { token: grant.token.get(), free_slots: 0 },
        Outcome::NotGranted(standing) => Reply::Taken(contention(standing)),
        Outcome::Refused(refusal) => Reply::Failed(failure(&refusal)),
        Outcome::LockLost | Outcome::Demoted => {
            Reply::Failed(Failure::new(FailureKind::Refused, "the key was deleted"))
        }
        Outcome::Unconfirmed => unreachable!("these servers have no replicas"),
    }
}

/// The client's view of the server's error.
fn failure(refusal: &Refusal) -> Failure {
    let kind = match refusal {
        Refusal::MinTokenTooFarAhead { .. } => FailureKind::TooFarAhead,
        Refusal::Quarantine { .. } | Refusal::QueueFull { .. } => FailureKind::Refused,
        _ => FailureKind::Fatal,
    };
    Failure::new(kind, refusal.line(KEY))
}
