//! The table of `LOCK.TOP`: what its window covers, and which locks stay in it.
#![allow(clippy::unwrap_used, clippy::indexing_slicing, reason = "tests")]

use lockfence_core::clock::{Instant, Now, Ttl};
use lockfence_core::codec::Changes;
use lockfence_core::event::{Event, Lease};
use lockfence_core::hot_locks::{Counts, HotLocks, Obstacle, Row, Setback};
use lockfence_core::ids::Mode;
use lockfence_core::limits::{TOP_ENTRIES, TOP_KEPT_MS, TTL_MS_MAX};
use lockfence_core::lock::Lock;
use lockfence_core::notice::Notice;
use lockfence_core::owner::OwnerName;
use lockfence_core::queue::Waiter;
use lockfence_core::request::Acquire;
use lockfence_core::token::Issuer;
use lockfence_core::transaction::Transaction;
use lockfence_core::wait_queues::WaitQueues;

const DAY_MS: u64 = 86_400_000;

#[derive(Default)]
struct Server {
    table: HotLocks,
    queues: WaitQueues<u32>,
    now: Instant,
}

impl Server {
    fn pass(&mut self, ms: u64) {
        self.now = self.now.plus_ms(ms);
    }

    fn record(&mut self, name: &str, setback: Setback) {
        self.table.record((0, name.as_bytes()), setback, &self.queues, self.now);
    }

    fn wait(&mut self, name: &str, ms: u64) {
        self.record(name, Setback::Waited { us: ms * 1000, timed_out: false });
    }

    fn refuse(&mut self, name: &str, lock: &Lock) {
        self.record(name, Setback::Refused(Obstacle::of(lock, self.now)));
    }

    fn enqueue(&mut self, name: &str, waited_ms: u64) {
        let (owner, since) = ((*b"owner").into(), self.now);
        let waiter =
            Waiter { owner, mode: Mode::Exclusive, since, waited_ms, place: None, requests: Vec::new() };
        self.queues.enqueue(0, name.as_bytes(), waiter, |_| since);
        self.record(name, Setback::Queued(Obstacle::NoHolder));
    }

    fn row(&self, name: &str) -> Option<Row<'_>> {
        self.table.ranked(&self.queues, self.now).into_iter().find(|row| row.lock == name.as_bytes())
    }

    fn holder(&self, name: &str) -> Option<(&str, u64)> {
        let blocker = self.row(name).unwrap().blocker?;
        Some((str::from_utf8(&blocker.name).unwrap(), blocker.held_ms))
    }
}

/// A semaphore that these owners have held since `at`, for two days.
fn held_by(owners: &[&str], at: Instant) -> Lock {
    let (mut lock, lease) = (Lock::default(), Lease::new(Ttl::from_ms(2 * DAY_MS).unwrap(), at));
    for (token, owner) in (1..).zip(owners) {
        lock.apply(&Event::Granted {
            owner: OwnerName::new(owner.as_bytes()),
            token,
            mode: Mode::Limit(9),
            at,
            lease,
        });
    }
    lock
}

#[test]
fn the_counts_divided_by_the_window_are_the_recent_rate() {
    let mut server = Server::default();
    server.pass(123_000);
    server.table.reset(&server.queues, server.now);
    for second in 1..=200 {
        server.wait("lock", 5);
        server.pass(1000);
        let (counts, window_ms) = (server.row("lock").unwrap().counts, server.table.window_ms(server.now));
        assert_eq!(
            (counts.waits * 1000, counts.waited_us, counts.longest_us),
            (window_ms, window_ms * 5, 5000)
        );
        assert!((second.min(50) * 1000..=60_000).contains(&window_ms), "{window_ms} after {second} s");
    }
}

#[test]
fn a_quiet_lock_keeps_its_holder_but_not_its_counts_and_then_leaves() {
    let mut server = Server::default();
    let lock = held_by(&["cron/1"], server.now);
    server.pass(DAY_MS);
    server.refuse("job", &lock);
    server.pass(TOP_KEPT_MS);
    assert_eq!(
        (server.row("job").unwrap().counts, server.holder("job")),
        (Counts::default(), Some(("cron", DAY_MS)))
    );
    server.pass(1);
    assert!(server.row("job").is_none());
}

#[test]
fn a_wait_counts_before_it_ends_however_long_it_lasts() {
    let mut server = Server::default();
    server.enqueue("stuck", 500);
    server.pass(1000);
    server.enqueue("stuck", 0);
    server.pass(DAY_MS);
    server.table.reset(&server.queues, server.now);
    let Row { counts, waiters, .. } = server.row("stuck").unwrap();
    assert_eq!((waiters, counts.waits), (2, 2));
    assert_eq!((counts.waited_us / 1000, counts.longest_us / 1000), (2 * DAY_MS + 1500, DAY_MS + 1500));
}

#[test]
fn the_wait_in_a_client_counts_unless_its_owner_holds_or_awaits_the_lock() {
    let mut server = Server::default();
    server.enqueue("lock", 0);
    let transaction = Transaction {
        lock: &mut held_by(&["holder"], server.now),
        queue: server.queues.queue_mut(0, b"lock"),
        issuer: &mut Issuer::default(),
        now: Now::default(),
        quarantine_ends: server.now,
        changes: &mut Changes::default(),
        answers: &mut Vec::new(),
    };
    for (text, expected) in [
        ("new 1000 WAITED 7", 7),
        ("new 1000", 0),
        ("holder 1000 LIMIT 9 WAITED 7", 0),
        ("owner 1000 WAITED 7", 0),
        ("owner 1000 SHARED WAITED 7", 7),
    ] {
        let words: Vec<&[u8]> = text.split(' ').map(str::as_bytes).collect();
        let request = Acquire::parse(&words, 1..=TTL_MS_MAX).unwrap();
        assert_eq!(transaction.uncounted_wait_ms(&request), expected, "{text}");
    }
}

#[test]
fn the_holder_is_the_oldest_that_has_not_finished() {
    let mut server = Server::default();
    server.refuse("lock", &held_by(&["finished:a/1", "b/1", "c/1"], server.now));
    assert_eq!(server.holder("lock"), Some(("b", 0)));
    server.refuse("lock", &Lock::default());
    assert_eq!(server.holder("lock"), Some(("b", 0)), "a reservation is no holder");
    server.refuse("lock", &held_by(&["finished:a-name-that-is-not-packed/1"], server.now));
    assert_eq!(server.holder("lock"), None);
}

#[test]
fn only_the_lease_of_a_finished_job_runs_out_without_expiring() {
    let start = Instant::default();
    let lock = held_by(&["finished:a/1", "b/finished:"], start);
    let notices =
        |ms| lock.holders().map(|holder| Notice::lost(&holder, start.plus_ms(ms))).collect::<Vec<_>>();
    assert!(matches!(notices(3 * DAY_MS)[..], [Notice::Finished { .. }, Notice::Expired(_)]));
    assert!(matches!(notices(DAY_MS)[..], [Notice::Broken(_), Notice::Broken(_)]));
}

#[test]
fn a_million_names_push_out_no_hot_hung_or_stuck_lock() {
    let mut server = Server::default();
    let hung = held_by(&["cron/1"], server.now);
    server.enqueue("stuck", 0);
    server.pass(DAY_MS);
    server.refuse("hung", &hung);
    let young = held_by(&["web/1"], server.now);
    for n in 0..1_000_000 {
        server.now = server.now.plus_us(100);
        let name = n.to_string();
        if n % 2 == 0 {
            server.refuse(&name, &young)
        } else {
            server.wait(&name, 1000)
        }
        // It begins in the middle of the flood, and nobody waits for it.
        if n > 1000 && n % 1000 == 0 {
            server.refuse("hot", &Lock::default());
        }
    }
    assert!(server.table.ranked(&server.queues, server.now).len() <= TOP_ENTRIES);
    assert_eq!(server.holder("hung"), Some(("cron", DAY_MS)));
    assert_eq!(server.row("stuck").unwrap().waiters, 1);
    assert!(server.row("hot").unwrap().counts.refusals >= 500);
}

#[test]
fn the_longest_waits_do_not_overflow_the_total() {
    let mut server = Server::default();
    (0..600_000).for_each(|_| server.wait("lock", TTL_MS_MAX));
    assert_eq!(server.row("lock").unwrap().counts.waited_us, u64::MAX);
}
