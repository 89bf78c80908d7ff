//! One server that crashes, loses power and evicts locks at random. A model keeps the leases that clients were told they have.

use std::collections::BTreeMap;

use lockfence_core::clock::{Instant, Now, Ttl, Wall};
use lockfence_core::codec::{Changes, read_lock, write_lock};
use lockfence_core::ids::{Mode, Owner};
use lockfence_core::lock::Lock;
use lockfence_core::owner::OwnerName;
use lockfence_core::recovery::{Doubt, Ledger};
use lockfence_core::request::{Acquire, Break};
use lockfence_core::token::Issuer;
use lockfence_core::transaction::Transaction;
use lockfence_testkit::Random;

use crate::Memory;

const LOCKS: [&[u8]; 3] = [b"short", b"a name that needs a second cell", &[b'x'; 1000]];
const CLIENTS: [&str; 4] = ["a", "b", "web-17:4711", "web-18:4711"];
const MODES: [Mode; 4] = [Mode::Exclusive, Mode::Exclusive, Mode::Shared, Mode::Limit(2)];

type Name = &'static [u8];

struct Server {
    now: Now,
    boot: u64,
    locks: BTreeMap<Name, Lock>,
    issuer: Issuer,
    ledger: Ledger<Memory>,
    snapshot: BTreeMap<Name, Vec<u8>>,
    /// The file as the kernel last wrote it to the disk.
    on_disk: Vec<u8>,
}

impl Server {
    fn new() -> Self {
        let now = Now { mono: Instant::from_micros(1 << 32), wall: Wall::from_micros(1_800_000_000_000_000) };
        let (locks, issuer, ledger, snapshot, on_disk) = Default::default();
        let mut server = Self { now, boot: 1, locks, issuer, ledger, snapshot, on_disk };
        server.start(&[]);
        server
    }

    fn pass(&mut self, us: u64) {
        let mono = self.now.mono.plus_us(us);
        self.now = Now { mono, wall: self.now.wall_of(mono) };
    }

    fn transact<R>(&mut self, name: Name, work: impl FnOnce(&mut Transaction<'_, ()>) -> R) -> R {
        let (changes, now) = (&mut Changes::default(), self.now);
        let mut transaction = Transaction {
            lock: self.locks.entry(name).or_default(),
            queue: None,
            issuer: &mut self.issuer,
            now,
            quarantine_ends: self.ledger.unsure_until(),
            changes,
            answers: &mut Vec::new(),
        };
        transaction.recover(self.ledger.missing(0, name).unwrap_or_default());
        let result = work(&mut transaction);
        self.ledger.record(0, name, &changes.memos, now);
        self.ledger.forget_missing(0, name);
        result
    }

    fn evict(&mut self, name: Name) {
        let Some(lock) = self.locks.remove(name) else { return };
        self.issuer.record_removed(lock.counter());
        self.ledger.unlinked(0, name, &lock, self.now);
        self.ledger.evicted(0, name, self.now);
    }

    fn save(&mut self) {
        self.snapshot.clear();
        for (name, lock) in self.locks.iter().filter(|(_, lock)| lock.counter() > 0) {
            write_lock(self.snapshot.entry(name).or_default(), lock, self.now);
        }
    }

    fn crash(&mut self) {
        let file = self.ledger.storage().bytes();
        assert_eq!(self.start(&file), None, "a crash leaves the file intact");
    }

    /// Only the header is up to date: it is synced at once, and a new longest lease is rare.
    fn lose_power(&mut self) {
        let header = &self.ledger.storage().bytes()[..128];
        let file = [header, self.on_disk.get(128..).unwrap_or_default()].concat();
        (self.boot, self.now.mono) = (self.boot + 1, Instant::default());
        self.start(&file);
    }

    fn start(&mut self, file: &[u8]) -> Option<Doubt> {
        let doubt;
        (self.ledger, doubt) = Ledger::open(Memory::default(), Some(file), self.boot, self.now);
        let load = |(name, bytes): (&Name, &Vec<u8>)| (*name, read_lock(bytes, self.now).unwrap());
        self.locks = self.snapshot.iter().map(load).collect();
        self.issuer = Issuer::default();
        self.locks.values().for_each(|lock| self.issuer.observe(lock.counter()));
        self.issuer.start(self.now);
        doubt
    }
}

/// By lock and client: the mode, the end and the owner of each lease that a client relies on.
type Model = BTreeMap<(Name, &'static str), (Mode, Wall, String)>;

/// Sends one random command, and checks a grant against the model. If the server `dies` during it, no reply arrives.
/// Returns whether it was an acquire that was refused although the model has room for it.
fn command(server: &mut Server, model: &mut Model, random: &mut Random, dies: bool) -> bool {
    let (lock, name, mode) = (*random.pick(&LOCKS), *random.pick(&CLIENTS), *random.pick(&MODES));
    model.retain(|_, (_, ends, _)| *ends > server.now.wall);
    // Each acquisition has an owner of its own.
    let fresh = format!("{name}/{:x}", random.number() as u32);
    let text = model.get(&(lock, name)).map_or(fresh.clone(), |(.., owner)| owner.clone());
    let (owner, ttl, now) =
        (Owner::new(text.as_bytes()).unwrap(), Ttl::from_ms(1 + random.below(3000)).unwrap(), server.now);
    let end_after = |ms| now.wall_of(now.mono.plus_ms(ms));
    match random.below(20) {
        0..11 => {
            let others = model.iter().filter(|((of, by), _)| *of == lock && *by != name);
            let others: Vec<Mode> = others.map(|(_, (mode, ..))| *mode).collect();
            let fits = others.iter().all(|other| mode.must_leave(*other, others.len()) == 0);
            let request = Acquire { mode, ..Acquire::new(owner, ttl) };
            let Ok(Some(grant)) = server.transact(lock, |lock| lock.acquire(&request)) else {
                return fits && !model.contains_key(&(lock, name));
            };
            if !dies {
                assert!(fits, "granted {mode:?} beside {others:?}");
                // The reply rounds the time that is left up.
                model.insert((lock, name), (mode, end_after(grant.ttl_ms - 1), text));
            }
        }
        11..15 => {
            // With the same owner, this is a plain renewal.
            let next = random.pick(&[&text, &fresh]).to_string();
            let owners = (owner, Owner::new(next.as_bytes()).unwrap());
            let is_extended = server.transact(lock, |lock| lock.rename(owners, ttl, None)).unwrap();
            let next_name = OwnerName::new(next.as_bytes());
            // A stand-in follows its owner's renewals too.
            let is_extended = is_extended || server.transact(lock, |lock| lock.is_held_by(next_name));
            match model.get_mut(&(lock, name)).filter(|_| is_extended) {
                Some((_, ends, _)) if dies => *ends = end_after(ttl.ms()).min(*ends),
                Some((_, ends, owner)) => (*ends, *owner) = (end_after(ttl.ms()), next),
                None => {}
            }
        }
        15..19 => {
            server.transact(lock, |lock| lock.release(owner));
            model.remove(&(lock, name));
        }
        _ => {
            server.transact(lock, |lock| lock.break_holders(Break::default()));
            model.retain(|(of, _), _| *of != lock);
        }
    }
    false
}

/// Names the seed if a run fails.
struct Seed(u64);

impl Drop for Seed {
    fn drop(&mut self) {
        if std::thread::panicking() {
            eprintln!("seed {}", self.0);
        }
    }
}

#[test]
fn no_crash_power_cut_or_eviction_gives_a_second_holder() {
    for seed in (0..1000).map(Seed) {
        let (mut server, mut model, mut random) = (Server::new(), Model::new(), Random::new(seed.0));
        for _ in 0..300 {
            server.pass(1 + random.below(100_000));
            match random.below(100) {
                0..5 => server.save(),
                5..8 => server.crash(),
                8..11 => {
                    server.ledger.storage().stores_left = Some(random.below(20));
                    command(&mut server, &mut model, &mut random, true);
                    server.crash();
                }
                11 if seed.0 % 3 == 0 => server.lose_power(),
                12 => server.on_disk = server.ledger.storage().bytes(),
                13..18 => server.evict(LOCKS[random.index(LOCKS.len())]),
                18..22 => {
                    for (_, name) in server.ledger.sweep(server.now.mono) {
                        server.transact(LOCKS.iter().find(|lock| ***lock == *name).unwrap(), |_| ());
                    }
                }
                22..25 => assert!(server.ledger.rewrite(server.now)),
                _ => _ = command(&mut server, &mut model, &mut random, false),
            }
        }
    }
}

/// Without snapshots, which can bring back a lease that was released.
#[test]
fn no_crash_or_eviction_withholds_a_free_lock() {
    for seed in (0..300).map(Seed) {
        let (mut server, mut model, mut random) = (Server::new(), Model::new(), Random::new(seed.0));
        for _ in 0..300 {
            server.pass(1000 * (1 + random.below(100)));
            let is_ending = |(_, ends, _): &(Mode, Wall, String)| {
                ends.micros().abs_diff(server.now.wall.micros()) <= 1000
            };
            let is_close_call = model.values().any(is_ending);
            match random.below(20) {
                0 => server.crash(),
                1 => server.evict(LOCKS[random.index(LOCKS.len())]),
                2 => assert!(server.ledger.rewrite(server.now)),
                _ => assert!(!command(&mut server, &mut model, &mut random, false) || is_close_call),
            }
        }
    }
}
