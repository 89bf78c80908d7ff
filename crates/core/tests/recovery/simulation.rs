//! One server that crashes, loses power and evicts locks at random. A model keeps the leases that clients were told they have.
//! The rules for stand-ins follow one by one.

use std::collections::BTreeMap;

use lockfence_core::clock::{Instant, Now, Ttl, Wall};
use lockfence_core::codec::{Changes, read_lock, write_lock};
use lockfence_core::event::Lease;
use lockfence_core::ids::{Mode, Owner};
use lockfence_core::lock::{Holder, Lock};
use lockfence_core::owner::OwnerName;
use lockfence_core::recovery::{Doubt, Ledger, Memo};
use lockfence_core::request::{Acquire, Break};
use lockfence_core::token::Issuer;
use lockfence_core::transaction::{Transaction, recovered};
use lockfence_testkit::Random;

use crate::format::NOW;
use crate::{Memory, held_by, holder};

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

fn memo(owner: &str, token: u64, length_ms: u64) -> Memo {
    Memo::of(&holder(owner, token, length_ms))
}

/// The holders after a start that finds this record and this file: each name up to its slash, and the length of its lease.
fn holders_after_start(record: &[Holder<'_>], file: &[Memo]) -> Vec<String> {
    let describe = |holder: Holder<'_>| {
        let name = String::from_utf8(holder.owner.bytes().to_vec()).unwrap();
        format!("{} {}", name.split('/').next().unwrap(), holder.lease.length_ms)
    };
    recovered(&held_by(record), file.to_vec(), &Issuer::default(), NOW).live(NOW.mono).map(describe).collect()
}

#[test]
fn the_latest_memo_sets_the_lease_unless_an_earlier_version_ends_later() {
    for (left_ms, kept_ms) in [(199, 200), (200, 200), (201, 900)] {
        let lease = Lease { ends: NOW.mono.plus_ms(left_ms), length_ms: 900 };
        let earlier = Holder { lease, ..holder("a", 1, 0) };
        assert_eq!(holders_after_start(&[earlier], &[memo("a", 1, 200)]), [format!("a {kept_ms}")]);
        let stand_in = [format!("stand-in {kept_ms}")];
        assert_eq!(holders_after_start(&[earlier], &[memo("b", 1, 200)]), stand_in, "a new owner");
        assert_eq!(
            holders_after_start(&[], &[Memo::of(&earlier), memo("a", 2, 200)]),
            stand_in,
            "a new grant"
        );
    }
}

#[test]
fn a_stand_in_takes_a_lease_that_the_record_has_missed_but_not_one_that_it_has_ended() {
    let file = [memo("a", 2, 200)];
    assert_eq!(holders_after_start(&[holder("a", 2, 0)], &file), ["stand-in 200"], "a renewal");
    assert_eq!(holders_after_start(&[holder("b", 1, 100)], &file), ["b 100", "stand-in 200"]);
    assert_eq!(holders_after_start(&[holder("b", 3, 100)], &file), ["b 100"]);
}

#[test]
fn a_broken_lease_ends_its_holder_but_not_another_lease_with_its_token() {
    let (record, broken) = ([holder("a", 1, 100)], memo("a", 1, 100).broken());
    assert!(holders_after_start(&record, &[broken]).is_empty());
    let file = [memo("b", 1, 100).broken(), memo("c", 1, 200)];
    assert_eq!(holders_after_start(&record, &file), ["stand-in 200"]);
}

#[test]
fn only_leases_that_can_share_the_lock_with_the_latest_get_a_stand_in() {
    use Mode::{Exclusive, Limit, Shared};
    for (earlier, latest, stand_ins) in
        [(Exclusive, Exclusive, 1), (Shared, Exclusive, 1), (Limit(2), Shared, 1), (Shared, Shared, 2)]
    {
        let file =
            [Holder { mode: earlier, ..holder("a", 1, 100) }, Holder { mode: latest, ..holder("b", 2, 100) }];
        let lock = recovered(&Lock::default(), file.iter().map(Memo::of).collect(), &Issuer::default(), NOW);
        assert_eq!((lock.grants(), lock.mode()), (stand_ins, latest), "{earlier:?}");
    }
}

#[test]
fn a_stand_in_has_a_higher_token_than_the_lost_lease() {
    assert_eq!(recovered(&Lock::default(), vec![memo("a", 5, 100)], &Issuer::default(), NOW).counter(), 6);
}

/// A server that has crashed after this request for the first lock.
fn crashed_after(request: &Acquire<'_>) -> Server {
    let mut server = Server::new();
    server.transact(LOCKS[0], |lock| lock.acquire(request)).unwrap().unwrap();
    server.crash();
    server
}

#[test]
fn an_owner_replaces_its_stand_in_only_in_the_same_mode_and_after_the_quarantine() {
    let request = Acquire::new(Owner::new(b"a").unwrap(), Ttl::from_ms(100).unwrap());
    for (mode, quarantine_ms, is_granted) in
        [(Mode::Shared, 0, false), (Mode::Exclusive, 1, false), (Mode::Exclusive, 0, true)]
    {
        let grant = crashed_after(&request).transact(LOCKS[0], |lock| {
            lock.quarantine_ends = lock.now.mono.plus_ms(quarantine_ms);
            lock.acquire(&Acquire { mode, ..request })
        });
        assert_eq!(grant.unwrap().is_some(), is_granted, "{mode:?} {quarantine_ms}");
    }
}

#[test]
fn a_stand_in_follows_a_change_of_owner_and_its_ttl() {
    let [old, new] = [b"a", b"b"].map(|name| Owner::new(name).unwrap());
    crashed_after(&Acquire::new(old, Ttl::from_ms(100).unwrap())).transact(LOCKS[0], |lock| {
        assert_eq!(lock.rename((old, new), Ttl::from_ms(500).unwrap(), None), Ok(false));
        assert_eq!([old, new].map(|owner| lock.is_held_by(OwnerName::new(owner.bytes()))), [false, true]);
        assert_eq!(lock.contention().ttl_ms, 500);
    });
}
