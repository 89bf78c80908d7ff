//! Compares a lock and its queue with a simple model (vectors of holders and waiters) over random steps. A second lock gets
//! only the replicated changes, as a replica does, and must always be equal. The rules that the model lacks follow one by one.
#![allow(clippy::unwrap_used, clippy::panic, clippy::indexing_slicing, reason = "tests")]

use std::collections::BTreeMap;

use lockfence_core::clock::{Instant, Now, Ttl, Wall};
use lockfence_core::codec::{Change, Changes, read_changes};
use lockfence_core::error::Refusal;
use lockfence_core::ids::{Mode, Owner, Token};
use lockfence_core::limits::{GRANTS_AT_ONCE, TTL_MS_MAX};
use lockfence_core::lock::Lock;
use lockfence_core::notice::Notice;
use lockfence_core::queue::{self, Contention, Grant, Outcome, Place, Waiter};
use lockfence_core::recovery::Status;
use lockfence_core::request::{Acquire, Break, Wait};
use lockfence_core::token::Issuer;
use lockfence_core::transaction::{Transaction, contention, next_check};
use lockfence_core::wait_queues::{Capacity, Departure, WaitQueues};
use proptest::collection::vec;
use proptest::prelude::*;

/// An owner for each form in which records store names.
const OWNERS: [&[u8]; 4] = [
    b"A",
    b"9f3c51d0a72b71e88c04d1f6a0b3c5e7",
    b"c56a4180-65aa-42ec-a945-5fd21dec0538",
    b"web-17/the second thread",
];
const KEY: &[u8] = b"lock";

#[derive(Clone, Debug)]
enum Step {
    Acquire {
        owner: usize,
        mode: Mode,
        ttl_ms: u64,
        wait_ms: Option<u64>,
        keep_ms: Option<u32>,
        /// Must not change the order unless the mode is shared.
        waited_ms: Option<u64>,
    },
    Release {
        owner: usize,
    },
    Extend {
        owner: usize,
        ttl_ms: u64,
    },
    /// BREAK, of holders up to the nth token from the last, or of all.
    Break {
        up_to: Option<usize>,
    },
    Disconnect {
        nth: usize,
    },
    /// CLIENT UNBLOCK.
    Unblock {
        nth: usize,
    },
    Pass {
        ms: u64,
    },
}

fn step() -> impl Strategy<Value = Step> {
    let owner = || 0..OWNERS.len();
    let mode = prop_oneof![Just(Mode::Exclusive), Just(Mode::Shared), (1..4_u32).prop_map(Mode::Limit)];
    let wait_ms = prop_oneof![Just(None), (1..400_u64).prop_map(Some)];
    let keep_ms = proptest::option::of(1..400_u32);
    let waited_ms = proptest::option::of(prop_oneof![0..2_u64, 0..300_u64]);
    prop_oneof![
        10 => (owner(), mode, 1..300_u64, wait_ms, keep_ms, waited_ms).prop_map(
            |(owner, mode, ttl_ms, wait_ms, keep_ms, waited_ms)| {
                Step::Acquire { owner, mode, ttl_ms, wait_ms, keep_ms, waited_ms }
            }
        ),
        4 => owner().prop_map(|owner| Step::Release { owner }),
        2 => (owner(), 1..300_u64).prop_map(|(owner, ttl_ms)| Step::Extend { owner, ttl_ms }),
        1 => proptest::option::of(0..4_usize).prop_map(|up_to| Step::Break { up_to }),
        1 => (0..4_usize).prop_map(|nth| Step::Disconnect { nth }),
        1 => (0..4_usize).prop_map(|nth| Step::Unblock { nth }),
        4 => (1..200_u64).prop_map(|ms| Step::Pass { ms }),
    ]
}

/// The reply to a request.
#[derive(Clone, Debug, PartialEq)]
enum Reply {
    Granted { renewed: bool, ttl_ms: u64 },
    NotGranted,
    OtherMode,
    Number(usize),
}

fn reply_of(outcome: Outcome) -> Reply {
    match outcome {
        Outcome::Granted(grant) => Reply::Granted { renewed: grant.renewed, ttl_ms: grant.ttl_ms },
        Outcome::NotGranted(_) => Reply::NotGranted,
        Outcome::Refused(Refusal::HeldInOtherMode(_)) => Reply::OtherMode,
        other => panic!("{other:?}"),
    }
}

/// The core, used as the module uses it.
struct Core {
    now: Now,
    lock: Lock,
    replica: Lock,
    issuer: Issuer,
    queues: WaitQueues<usize>,
    replies: BTreeMap<usize, Reply>,
}

impl Core {
    fn run<R>(&mut self, work: impl FnOnce(&mut Transaction<'_, usize>) -> R) -> R {
        let (mut changes, mut answers) = (Changes::default(), Vec::new());
        let result = work(&mut Transaction {
            lock: &mut self.lock,
            queue: self.queues.queue_mut(0, KEY),
            issuer: &mut self.issuer,
            now: self.now,
            quarantine_ends: Instant::default(),
            changes: &mut changes,
            answers: &mut answers,
        });
        self.queues.settle(0, KEY, &answers, |queue| next_check(Some(&self.lock), queue, self.now.mono));
        for answer in answers {
            self.answer(&answer.waiter.requests, &reply_of(answer.outcome));
        }
        if !changes.is_empty() {
            for change in read_changes(changes.bytes(), self.now).unwrap() {
                let Change::Lock(event) = change else { panic!("{change:?}") };
                self.replica.apply(&event);
            }
        }
        result
    }

    fn answer(&mut self, requests: &[queue::Request<usize>], reply: &Reply) {
        for request in requests {
            assert_eq!(self.replies.insert(request.handle, reply.clone()), None, "two replies");
        }
    }

    fn acquire(&mut self, id: usize, request: &Acquire<'_>) {
        let reply = match self.run(|transaction| transaction.acquire(request)) {
            Ok(Some(grant)) => reply_of(Outcome::Granted(grant)),
            Err(refusal) => reply_of(Outcome::Refused(refusal)),
            Ok(None) => {
                if request.queues() {
                    self.enqueue(id, request);
                }
                if request.wait.is_some() {
                    return;
                }
                Reply::NotGranted
            }
        };
        self.replies.insert(id, reply);
    }

    fn enqueue(&mut self, id: usize, request: &Acquire<'_>) {
        let (lock, now) = (&self.lock, self.now.mono);
        let blocked = request.wait.map(|wait| queue::Request {
            ttl: request.ttl,
            min_token: None,
            with_info: false,
            keeps: request.keep_ms.is_some(),
            until: if let Wait::Ms(ms) = wait { Some(now.plus_ms(ms)) } else { None },
            client_id: 0,
            handle: id,
        });
        let waiter = Waiter {
            owner: request.owner.bytes().into(),
            mode: request.mode,
            since: now,
            waited_ms: 0,
            place: request.keep_ms.map(|ms| Place { ends: now.plus_ms(ms.into()), client_id: 0 }),
            requests: blocked.into_iter().collect(),
        };
        self.queues.enqueue(0, KEY, waiter, |queue| next_check(Some(lock), queue, now));
    }

    /// Does the work of the timer. Only what the core has scheduled is done.
    fn tick(&mut self) {
        self.serve_if_due();
        while let Some((_, departure)) = self.queues.take_timed_out(self.now.mono) {
            match departure {
                Departure::Waiter(waiter) => self.answer(&waiter.requests, &Reply::NotGranted),
                Departure::Request(request) => self.answer(&[request], &Reply::NotGranted),
            }
        }
        self.serve_if_due();
    }

    fn serve_if_due(&mut self) {
        for _ in self.queues.due_checks(self.now.mono, 10) {
            self.run(|transaction| transaction.serve_queue());
        }
    }
}

#[derive(Clone, Debug)]
struct Holder {
    owner: usize,
    mode: Mode,
    ends: u64,
}

#[derive(Clone, Copy, Debug)]
struct Request {
    id: usize,
    ttl_ms: u64,
    until: u64,
}

#[derive(Clone, Debug)]
struct Position {
    owner: usize,
    mode: Mode,
    since: u64,
    /// The end of its place.
    kept_until: Option<u64>,
    blocked: Vec<Request>,
}

impl Position {
    fn is_of(&self, owner: usize, mode: Mode) -> bool {
        self.owner == owner && self.mode.same_kind(mode)
    }

    fn has(&self, id: usize) -> bool {
        self.blocked.iter().any(|request| request.id == id)
    }
}

/// The model.
#[derive(Default)]
struct Model {
    now: u64,
    holders: Vec<Holder>,
    waiters: Vec<Position>,
    replies: BTreeMap<usize, Reply>,
}

impl Model {
    fn fits(&self, mode: Mode) -> bool {
        let alike = self.holders.iter().all(|holder| holder.mode.same_kind(mode));
        match mode {
            _ if self.holders.is_empty() => true,
            Mode::Exclusive => false,
            Mode::Shared => alike,
            Mode::Limit(n) => alike && self.holders.len() < n as usize,
        }
    }

    /// Grants or renews; `None` if the request does not fit.
    fn take(&mut self, owner: usize, mode: Mode, ttl_ms: u64) -> Option<Reply> {
        let (now, ends) = (self.now, self.now + ttl_ms);
        if let Some(holder) = self.holders.iter_mut().find(|holder| holder.owner == owner) {
            if !holder.mode.same_kind(mode) {
                return Some(Reply::OtherMode);
            }
            holder.ends = holder.ends.max(ends);
            return Some(Reply::Granted { renewed: true, ttl_ms: holder.ends - now });
        }
        if !self.fits(mode) {
            return None;
        }
        self.holders.push(Holder { owner, mode, ends });
        Some(Reply::Granted { renewed: false, ttl_ms })
    }

    fn holds(&self, owner: usize) -> bool {
        self.holders.iter().any(|holder| holder.owner == owner)
    }

    /// The first position, if the lock is reserved for it.
    fn reserving(&self) -> Option<&Position> {
        self.waiters.first().filter(|first| first.blocked.is_empty() && self.fits(first.mode))
    }

    /// Whether these positions and a request of this mode could all hold the lock beside its holders.
    fn fits_beside(&self, positions: &[Position], mode: Mode) -> bool {
        let together = self.holders.len() + positions.len() + 1;
        let admits_all = |other: Mode| match (other, mode) {
            (Mode::Shared, Mode::Shared) => true,
            (Mode::Limit(n), Mode::Limit(_)) => together <= n as usize,
            _ => together == 1,
        };
        self.fits(mode) && positions.iter().map(|position| position.mode).chain([mode]).all(admits_all)
    }

    /// How many positions have a reservation.
    fn reserved(&self) -> usize {
        let has_one = |(at, position): &(usize, &Position)| {
            position.blocked.is_empty()
                && position.kept_until > Some(self.now)
                && !self.holds(position.owner)
                && self.fits_beside(&self.waiters[..*at], position.mode)
        };
        self.waiters.iter().enumerate().take_while(has_one).count()
    }

    fn serve(&mut self) {
        while let Some(Position { owner, mode, kept_until, .. }) = self.waiters.get(self.reserved()).cloned()
        {
            let may_take = self.holds(owner) || self.fits_beside(&self.waiters[..self.reserved()], mode);
            let reply = match self.longest_blocked(owner, mode) {
                _ if kept_until.is_some_and(|until| until <= self.now) => Some(Reply::NotGranted),
                Some(ttl_ms) => may_take.then(|| self.take(owner, mode, ttl_ms)).flatten(),
                None => self.holds(owner).then_some(Reply::NotGranted),
            };
            let Some(reply) = reply else { return };
            self.remove(|position| position.is_of(owner, mode), &reply);
        }
    }

    /// These positions leave the queue, and their requests get the reply.
    fn remove(&mut self, leaves: impl Fn(&Position) -> bool, reply: &Reply) {
        for position in self.waiters.extract_if(.., |position| leaves(position)) {
            self.replies.extend(position.blocked.iter().map(|request| (request.id, reply.clone())));
        }
    }

    fn acquire(&mut self, id: usize, ttl_ms: u64, waited_ms: u64, asking: Position) {
        let Position { owner, mode, .. } = asking;
        let (reserved, others) = self.waiters.split_at(self.reserved());
        let passes_others = others.iter().all(|position| position.since + waited_ms > self.now);
        let is_next = reserved.iter().any(|position| position.is_of(owner, mode))
            || (passes_others && self.fits_beside(reserved, mode));
        if is_next && !self.holds(owner) {
            self.grant_blocked(owner, mode);
        }
        let held = self.holds(owner);
        if let Some(reply) = (held || is_next).then(|| self.take(owner, mode, ttl_ms)).flatten() {
            if !held {
                self.remove(|position| position.is_of(owner, mode), &reply);
                self.serve();
            }
            self.replies.insert(id, reply);
            return;
        }
        if asking.blocked.is_empty() {
            self.replies.insert(id, Reply::NotGranted);
        }
        if asking.kept_until.is_some() || !asking.blocked.is_empty() {
            self.enqueue(asking);
            self.serve();
        }
    }

    /// Grants the owner's blocked requests, if it has any.
    fn grant_blocked(&mut self, owner: usize, mode: Mode) {
        let Some(ttl_ms) = self.longest_blocked(owner, mode) else { return };
        let reply = self.take(owner, mode, ttl_ms).unwrap();
        self.remove(|position| position.is_of(owner, mode), &reply);
    }

    /// The longest TTL among the owner's blocked requests.
    fn longest_blocked(&self, owner: usize, mode: Mode) -> Option<u64> {
        let own = self.waiters.iter().filter(|position| position.is_of(owner, mode));
        own.flat_map(|position| &position.blocked).map(|request| request.ttl_ms).max()
    }

    /// An owner that has a place has only that one position for this kind of mode.
    fn enqueue(&mut self, mut asking: Position) {
        let (owner, mode) = (asking.owner, asking.mode);
        let first = self.waiters.iter().position(|position| position.is_of(owner, mode));
        asking.kept_until = asking.kept_until.or(first.and_then(|first| self.waiters[first].kept_until));
        let Some(first) = first.filter(|_| asking.kept_until.is_some()) else {
            return self.waiters.push(asking);
        };
        asking.since = self.waiters[first].since;
        let shared = self.waiters.extract_if(.., |position| position.is_of(owner, mode));
        asking.blocked.extend(shared.flat_map(|position| position.blocked));
        self.waiters.insert(first, asking);
    }

    /// The id of the nth blocked request.
    fn blocked(&self, nth: usize) -> Option<usize> {
        self.waiters.iter().flat_map(|position| &position.blocked).nth(nth).map(|request| request.id)
    }

    fn disconnect(&mut self, id: usize) {
        self.waiters.retain(|position| !position.has(id) || position.blocked.len() > 1);
        self.waiters.iter_mut().for_each(|position| position.blocked.retain(|request| request.id != id));
        self.serve();
    }

    /// Time passes until the next lease, place or wait ends, at most to `until`.
    fn pass_until(&mut self, until: u64) -> u64 {
        let leases = self.holders.iter().map(|holder| holder.ends);
        let places = self.waiters.iter().filter_map(|position| position.kept_until);
        let waits = self.waiters.iter().flat_map(|position| &position.blocked).map(|request| request.until);
        let now = leases.chain(places).chain(waits).fold(until, u64::min);
        self.now = now;
        self.holders.retain(|holder| holder.ends > now);
        self.serve();
        for position in &mut self.waiters {
            let timed_out = position.blocked.extract_if(.., |request| request.until <= now);
            self.replies.extend(timed_out.map(|request| (request.id, Reply::NotGranted)));
        }
        let has_ended = |position: &Position| {
            position.kept_until.map_or(position.blocked.is_empty(), |until| until <= now)
        };
        self.remove(has_ended, &Reply::NotGranted);
        self.serve();
        now
    }
}

struct World {
    core: Core,
    model: Model,
    tokens: Vec<u64>,
}

impl World {
    fn new() -> Self {
        let now = Now { mono: Instant::default(), wall: Wall::from_micros(1_767_225_600_000_000) };
        let core = Core {
            now,
            lock: Lock::default(),
            replica: Lock::default(),
            issuer: Issuer::default(),
            queues: WaitQueues::default(),
            replies: BTreeMap::new(),
        };
        Self { core, model: Model::default(), tokens: Vec::new() }
    }

    fn step(&mut self, id: usize, step: &Step) {
        let Self { core, model, tokens } = self;
        match *step {
            Step::Acquire { owner, mode, ttl_ms, wait_ms, keep_ms, waited_ms } => {
                let mut request =
                    Acquire::new(Owner::new(OWNERS[owner]).unwrap(), Ttl::from_ms(ttl_ms).unwrap());
                (request.mode, request.wait, request.keep_ms) = (mode, wait_ms.map(Wait::Ms), keep_ms);
                request.waited_ms = waited_ms;
                core.acquire(id, &request);
                let blocked = Vec::from_iter(wait_ms.map(|ms| Request { id, ttl_ms, until: model.now + ms }));
                let kept_until = keep_ms.map(|ms| model.now + u64::from(ms));
                let asking = Position { owner, mode, since: model.now, kept_until, blocked };
                model.acquire(id, ttl_ms, waited_ms.filter(|_| mode == Mode::Shared).unwrap_or(0), asking);
            }
            Step::Release { owner } => {
                let released =
                    core.run(|transaction| transaction.release(Owner::new(OWNERS[owner]).unwrap()));
                let before = model.holders.len();
                model.holders.retain(|holder| holder.owner != owner);
                assert_eq!(released, model.holders.len() < before);
                model.remove(|position| position.owner == owner, &Reply::NotGranted);
                model.serve();
            }
            Step::Extend { owner, ttl_ms } => {
                let ttl = Ttl::from_ms(ttl_ms).unwrap();
                let owner_name = Owner::new(OWNERS[owner]).unwrap();
                let extended = core.run(|transaction| transaction.extend(owner_name, ttl, None)).unwrap();
                let holder = model.holders.iter_mut().find(|holder| holder.owner == owner);
                assert_eq!(extended, holder.is_some());
                holder.into_iter().for_each(|holder| holder.ends = model.now + ttl_ms);
            }
            Step::Break { up_to } => {
                let max = up_to.and_then(|nth| tokens.iter().rev().nth(nth)).copied();
                let token_of = |owner: usize| {
                    core.lock.holders().find(|holder| *holder.owner.bytes() == *OWNERS[owner]).unwrap().token
                };
                let before = model.holders.len();
                model.holders.retain(|holder| max.is_some_and(|max| token_of(holder.owner) > max));
                let ended = before - model.holders.len();
                model.serve();
                let request = Break { max_token: max.and_then(Token::new) };
                let broken = core.run(|transaction| transaction.break_holders(request));
                assert_eq!(Reply::Number(broken), Reply::Number(ended));
            }
            Step::Disconnect { nth } => {
                let Some(id) = model.blocked(nth) else { return };
                model.disconnect(id);
                core.queues.disconnect(id, core.now.mono).unwrap();
            }
            Step::Unblock { nth } => {
                let Some(id) = model.blocked(nth) else { return };
                model.remove(|position| position.has(id), &Reply::NotGranted);
                model.serve();
                let (_, waiter) = core.queues.withdraw(id, core.now.mono).unwrap();
                core.answer(&waiter.requests, &Reply::NotGranted);
            }
            Step::Pass { ms } => {
                let until = model.now + ms;
                while model.now < until {
                    let passed = model.pass_until(until) * 1000;
                    core.now.mono = Instant::from_micros(passed.cast_signed());
                    core.now.wall = Wall::from_micros(1_767_225_600_000_000 + passed);
                    core.tick();
                }
            }
        }
        core.tick();
    }

    fn compare(&mut self) {
        let now = self.core.now.mono;
        assert_eq!(self.core.replies, self.model.replies);
        assert_eq!(self.core.queues.len(), self.model.waiters.len());
        self.check_load();
        let mut held: Vec<_> =
            self.core.lock.live(now).map(|h| (h.owner.bytes().to_vec(), h.lease.ends)).collect();
        let ends = |holder: &Holder| Instant::from_micros((holder.ends * 1000).cast_signed());
        let mut expected: Vec<_> =
            self.model.holders.iter().map(|h| (OWNERS[h.owner].to_vec(), ends(h))).collect();
        held.sort();
        expected.sort();
        assert_eq!(held, expected);
        assert_eq!(self.core.lock, self.core.replica);
        self.check_readings(now);
        self.check_tokens(now);
    }

    /// A stranger finds the queue full at the number of blocked requests and of places without one.
    fn check_load(&self) {
        let load = self.model.waiters.iter().map(|position| position.blocked.len().max(1) as u64).sum();
        let request = Acquire::new(Owner::new(b"stranger").unwrap(), Ttl::from_ms(1).unwrap());
        let fits = |(all, per_lock)| {
            self.core.queues.check_capacity(0, KEY, &request, Capacity { all, per_lock }).is_ok()
        };
        assert_eq!(
            [(load, load + 1), (load + 1, load), (load + 1, load + 1)].map(fits),
            [false, false, true]
        );
    }

    /// What LOCK.INFO and the timer read of the lock.
    fn check_readings(&self, now: Instant) {
        let (lock, model) = (&self.core.lock, &self.model);
        let next_end = model.holders.iter().map(|holder| holder.ends).min();
        assert_eq!(lock.next_end(now), next_end.map(|ms| Instant::default().plus_ms(ms)));
        assert_eq!(lock.expired_count(now), lock.holder_count() - model.holders.len());
        assert_eq!(lock.expired(now).len(), lock.expired_count(now));
        let free_since = model.holders.is_empty().then(|| lock.last_end());
        assert_eq!(lock.free_since(now), free_since);
        assert!(free_since.is_none_or(|since| since <= now));
        let contention = contention(Some(lock), self.core.queues.queue(0, KEY), now);
        assert_eq!(contention.waiters, model.waiters.len());
        let reserved_until = model.reserving().and_then(|first| first.kept_until);
        assert_eq!(contention.owner.is_some(), next_end.is_some() && reserved_until.is_none());
        assert_eq!(contention.ttl_ms, reserved_until.or(next_end).map_or(0, |ends| ends - model.now));
    }

    /// Each new token is the highest so far. Valid are those of live holders, and the latest one.
    fn check_tokens(&mut self, now: Instant) {
        let live: Vec<u64> = self.core.lock.live(now).map(|holder| holder.token).collect();
        for token in &live {
            if !self.tokens.contains(token) {
                assert!(
                    self.tokens.last().is_none_or(|last| last < token),
                    "{token} after {:?}",
                    self.tokens
                );
                self.tokens.push(*token);
            }
        }
        for token in &self.tokens {
            let accepted = self.core.lock.check(Token::new(*token).unwrap(), now).is_ok();
            assert_eq!(accepted, live.contains(token) || *token == self.core.lock.counter());
        }
    }
}

proptest! {
    #![proptest_config(ProptestConfig {
        cases: ProptestConfig::default().cases * 4, failure_persistence: None, rng_seed: proptest::test_runner::RngSeed::Fixed(7),
        ..ProptestConfig::default()
    })]

    #[test]
    fn a_lock_does_the_same_as_its_model(steps in vec(step(), 1..80)) {
        compare_after_each(&steps);
    }

    /// With all modes and many blocked requests, several reservations at once are rare.
    #[test]
    fn so_does_a_semaphore_whose_clients_poll(mut steps in vec(step(), 1..80)) {
        for step in &mut steps {
            if let Step::Acquire { mode, wait_ms, keep_ms, .. } = step {
                *mode = if *mode == Mode::Shared { Mode::Limit(3) } else { *mode };
                *wait_ms = wait_ms.filter(|_| keep_ms.is_none());
            }
        }
        compare_after_each(&steps);
    }

    /// With all modes, a reader rarely finds other readers in the lock and a writer in the queue.
    #[test]
    fn so_do_readers_beside_a_writer(mut steps in vec(step(), 1..80)) {
        for step in &mut steps {
            if let Step::Acquire { owner, mode, .. } = step {
                *mode = if *owner == 0 { Mode::Exclusive } else { Mode::Shared };
            }
        }
        compare_after_each(&steps);
    }
}

fn compare_after_each(steps: &[Step]) {
    let mut world = World::new();
    for (id, step) in steps.iter().enumerate() {
        world.step(id, step);
        world.compare();
    }
}

#[test]
fn a_lock_has_at_most_a_million_holders() {
    for mode in [Mode::Shared, Mode::Limit(1_000_000)] {
        assert_eq!([4096, 999_999, 1_000_000].map(|live| mode.must_leave(mode, live)), [0, 0, 1]);
    }
}

impl Core {
    /// A lock that has had these requests.
    fn after(requests: &[&str]) -> Self {
        let mut core = World::new().core;
        for request in requests {
            core.ask(request);
        }
        core
    }

    /// `LOCK.ACQUIRE` with these arguments after the key.
    fn ask(&mut self, text: &str) -> Option<Grant> {
        let words: Vec<&[u8]> = text.split(' ').map(str::as_bytes).collect();
        let request = Acquire::parse(&words, 1..=TTL_MS_MAX).unwrap();
        let grant = self.run(|transaction| transaction.acquire(&request)).unwrap();
        if grant.is_none() && request.queues() {
            self.enqueue(self.replies.len() + self.queues.len(), &request);
        }
        grant
    }

    fn pass_without_timer(&mut self, ms: u64) {
        let mono = self.now.mono.plus_ms(ms);
        self.now = Now { mono, wall: self.now.wall_of(mono) };
    }

    fn changes_of<R>(&mut self, work: impl FnOnce(&mut Transaction<'_, usize>) -> R) -> Changes {
        self.run(|transaction| {
            work(transaction);
            transaction.changes.clone()
        })
    }
}

fn owner(name: &str) -> Owner<'_> {
    Owner::new(name.as_bytes()).unwrap()
}

#[test]
fn an_expired_place_is_lost_even_if_the_timer_is_late() {
    let mut core = Core::after(&["a 1000", "b 1000 KEEP 10", "c 1000 WAIT 500"]);
    core.pass_without_timer(10);
    core.ask("b 1000 KEEP 10");
    core.run(|transaction| transaction.release(owner("a")));
    assert_eq!(core.run(|transaction| transaction.contention()).owner.as_deref(), Some(&b"c"[..]));
}

#[test]
fn one_pass_over_a_queue_grants_or_removes_only_a_batch() {
    for option in ["WAIT 500", "KEEP 10"] {
        let mut core = Core::after(&["writer 10"]);
        (0..GRANTS_AT_ONCE + 3).for_each(|reader| _ = core.ask(&format!("{reader} 1000 SHARED {option}")));
        core.pass_without_timer(10);
        core.run(|transaction| transaction.serve_queue());
        assert_eq!(core.queues.len(), 3, "{option}");
    }
}

#[test]
fn the_timer_leaves_a_queue_alone_until_its_next_waiter_fits() {
    let core = Core::after(&["a 100", "b 1000 WAIT 500"]);
    assert_eq!([99, 100].map(|ms| core.queues.due_checks(core.now.mono.plus_ms(ms), 10).len()), [0, 1]);
}

#[test]
fn a_queue_is_not_served_before_the_quarantine_ends() {
    let mut core = Core::after(&["a 10", "b 1000 WAIT 500"]);
    core.pass_without_timer(10);
    for (left_ms, waiters) in [(1, 1), (0, 0)] {
        core.run(|transaction| {
            transaction.quarantine_ends = transaction.now.mono.plus_ms(left_ms);
            transaction.serve_queue();
        });
        assert_eq!(core.queues.len(), waiters);
    }
}

#[test]
fn a_waiter_that_leaves_is_told_the_holder_and_how_many_others_wait() {
    let mut core = Core::after(&["a 1000", "b 1000 WAIT 500", "c 1000 WAIT 500", "d 1000 WAIT 500"]);
    let outcome = core.run(|transaction| {
        transaction.release(owner("c"));
        transaction.answers[0].outcome.clone()
    });
    assert_eq!(
        outcome,
        Outcome::NotGranted(Contention { ttl_ms: 1000, owner: Some((*b"a").into()), waiters: 2 })
    );
}

#[test]
fn a_semaphore_reports_its_free_slots_unless_another_owner_waits() {
    let mut core = Core::after(&["writer 10", "a 1000 LIMIT 3 KEEP 500"]);
    core.pass_without_timer(10);
    assert_eq!(core.ask("a 1000 LIMIT 3").unwrap().available, Some(2));
    assert_eq!(core.ask("a 1000 LIMIT 5").unwrap().available, Some(4), "a renewal");
    core.ask("writer 10 WAIT 500");
    assert_eq!(core.ask("a 1000 LIMIT 5").unwrap().available, Some(0));
}

#[test]
fn a_repeated_request_that_would_end_no_later_leaves_the_lease_as_it_is() {
    let mut core = Core::after(&["a 1000"]);
    let before = core.lock.clone();
    core.pass_without_timer(400);
    assert!(core.ask("a 600").unwrap().renewed);
    assert_eq!(core.lock, before);
}

#[test]
fn a_holder_is_raised_to_its_mintoken_unless_another_holder_may_have_that() {
    for (asked, raised) in [(0, 0), (1, 3), (2, 3), (5, 5)] {
        let mut core = Core::after(&["a 1000 SHARED", "b 1000 SHARED", "c 1000 SHARED"]);
        let first = core.lock.counter() - 2;
        let grant = core.ask(&format!("a 1000 SHARED MINTOKEN {}", first + asked)).unwrap();
        assert_eq!(grant.token.get() - first, raised, "{asked}");
    }
}

#[test]
fn a_grant_reports_the_expired_lease_that_it_removes() {
    for (first, mode) in [("a 10", Mode::Exclusive), ("a 10 SHARED", Mode::Shared)] {
        let mut core = Core::after(&[first]);
        core.pass_without_timer(10);
        let request = Acquire { mode, ..Acquire::new(owner("b"), Ttl::from_ms(10).unwrap()) };
        let notices = core.changes_of(|transaction| transaction.acquire(&request)).notices;
        assert!(matches!(notices[..], [Notice::Expired(_), Notice::Granted]), "{notices:?}");
    }
}

#[test]
fn a_break_reports_and_fences_the_holders_up_to_its_token() {
    let mut core = Core::after(&["a 1000 SHARED", "b 1000 SHARED"]);
    for token in [core.lock.counter() - 1, core.lock.counter()] {
        let max_token = Token::new(token);
        let notices = core.changes_of(|transaction| transaction.break_holders(Break { max_token })).notices;
        assert!(matches!(&notices[..], [Notice::Broken(lease)] if lease.token == token), "{notices:?}");
        assert!(core.lock.check(max_token.unwrap(), core.now.mono).is_err());
    }
}

#[test]
fn a_break_that_has_no_token_to_fence_changes_nothing() {
    for (mut core, max_token) in [(Core::after(&[]), None), (Core::after(&["a 1000"]), Token::new(1))] {
        assert!(core.changes_of(|transaction| transaction.break_holders(Break { max_token })).is_empty());
    }
}

#[test]
fn a_former_owner_is_noted_as_broken_only_if_the_new_one_has_another_token() {
    for raise in [0, 1] {
        let mut core = Core::after(&["a 1000"]);
        let (ttl, min) = (Ttl::from_ms(1000).unwrap(), Token::new(core.lock.counter() + raise));
        let memos =
            core.changes_of(|transaction| transaction.rename((owner("a"), owner("b")), ttl, min)).memos;
        assert_eq!(memos.iter().any(|memo| memo.status == Status::Broken), raise > 0);
    }
}
