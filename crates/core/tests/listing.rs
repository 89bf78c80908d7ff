//! `LOCK.LIST`: which names a listing reaches while the idle schedule changes, and how much one call does.
#![allow(clippy::unwrap_used, reason = "tests")]

use std::collections::BTreeSet;

use lockfence_core::clock::Instant;
use lockfence_core::idle_schedule::{IdleSchedule, Lane};
use lockfence_core::ids::Mode;
use lockfence_core::limits::{LIST_COUNT_MAX, LIST_NAMES};
use lockfence_core::listing::Page;
use lockfence_core::pattern::matches;
use lockfence_core::queue::Waiter;
use lockfence_core::request::List;
use lockfence_core::wait_queues::WaitQueues;
use proptest::collection::vec;
use proptest::prelude::any;
use proptest::test_runner::{Config, RngSeed};
use proptest::{prop_assert, proptest};

const MINUTE_MS: u64 = 60_000;

/// A server on which every lock stays held, unless its name begins with `released`.
#[derive(Default)]
struct Server {
    schedule: IdleSchedule,
    queues: WaitQueues<u32>,
    now: Instant,
}

fn is_held(name: &[u8]) -> bool {
    !name.starts_with(b"released")
}

impl Server {
    fn hold(&mut self, db: u32, name: &str, due_in_ms: u64) {
        self.schedule.schedule(db, name.as_bytes(), self.now.plus_ms(due_in_ms), Lane::Recent);
    }

    fn await_lock(&mut self, db: u32, name: &str) {
        let (owner, since) = ((*b"owner").into(), self.now);
        let waiter =
            Waiter { owner, mode: Mode::Exclusive, since, waited_ms: 0, place: None, requests: Vec::new() };
        self.queues.enqueue(db, name.as_bytes(), waiter, |_| since);
    }

    /// Lets time pass, and schedules each held lock that is due again.
    fn run(&mut self, ms: u64) {
        self.now = self.now.plus_ms(ms);
        while let Some(due) = self.schedule.take_due(self.now) {
            if is_held(&due.name) {
                self.schedule.schedule(due.db, &due.name, self.now.plus_ms(MINUTE_MS), Lane::Lasting);
            }
        }
    }

    fn page(&self, cursor: u64, options: &str) -> Page {
        let text = format!("{cursor} {options}");
        let words: Vec<&[u8]> = text.split_whitespace().map(str::as_bytes).collect();
        Page::new(&List::parse(&words).unwrap(), 0, &self.queues, &self.schedule, self.now)
    }

    /// The names in each reply of a listing of database 0. `between` runs after each call.
    fn list(&mut self, options: &str, mut between: impl FnMut(&mut Self)) -> Vec<Vec<String>> {
        let (mut replies, mut cursor) = (Vec::new(), 0);
        while replies.is_empty() || cursor != 0 {
            assert!(replies.len() < 2000 && i64::try_from(cursor).is_ok(), "at {cursor}");
            let page = self.page(cursor, options);
            let (next, entries) = page.entries(|candidate| is_held(&candidate.name).then_some(()));
            replies
                .push(entries.iter().map(|(name, ())| String::from_utf8_lossy(name).into_owned()).collect());
            cursor = next;
            between(self);
        }
        replies
    }
}

#[test]
fn each_name_of_the_database_comes_once_if_nothing_changes() {
    let (mut server, mut expected) = (Server::default(), Vec::new());
    for (db, n) in (0..3).flat_map(|db| (0..1000).map(move |n| (db, n))) {
        let name = format!("{db}:{n}:{}", "x".repeat(if n % 100 == 1 { 2000 } else { 30 }));
        if n % 100 == 0 {
            server.await_lock(db, &name)
        } else {
            server.hold(db, &name, 1000 * (n % 3 + 1))
        }
        expected.extend((db == 0).then_some(name));
    }
    expected.sort();
    for options in ["COUNT 1", "COUNT 7", "", "COUNT 100000"] {
        let mut listed = server.list(options, |_| {}).concat();
        listed.sort();
        assert!(listed == expected, "{options}");
    }
}

#[test]
fn one_call_does_bounded_work_among_a_million_locks() {
    let mut server = Server::default();
    (0..1_000_000).for_each(|n| server.hold(0, &format!("lock:{n}"), MINUTE_MS));
    let (page, mut looked_up) = (server.page(0, "COUNT 1000000"), 0);
    assert_eq!(page.entries(|_| Some(())).1.len(), LIST_COUNT_MAX);
    page.entries(|_| {
        looked_up += 1;
        None::<()>
    });
    assert_eq!(looked_up, LIST_NAMES);
    let replies = server.list("MATCH lock:99999?", |_| {});
    assert_eq!((replies.len(), replies.concat().len()), (1_000_000 / LIST_NAMES, 10));
}

#[test]
fn a_call_looks_at_few_long_names_and_at_least_at_one() {
    let mut server = Server::default();
    (0..10).for_each(|n| server.hold(0, &format!("{n}{}", "x".repeat(300_000)), MINUTE_MS));
    assert!(server.list("", |_| {}).iter().map(Vec::len).eq([4, 4, 2]));
    assert!(server.list("MATCH ?xx*", |_| {}).iter().map(Vec::len).eq([1; 10]));
}

#[test]
fn a_listing_ends_although_new_locks_arrive_faster_than_it_goes() {
    let mut server = Server::default();
    (0..100).for_each(|n| server.hold(0, &format!("old:{n}"), 30_000 + n * 200));
    let mut count = 0;
    let replies = server.list("COUNT 10", |server| {
        server.run(200);
        for _ in 0..100 {
            count += 1;
            server.hold(0, &format!("new:{count}"), MINUTE_MS);
        }
    });
    assert_eq!(replies.concat().len(), 100);
}

#[test]
fn a_slow_listing_ends_however_many_locks_are_released_meanwhile() {
    let (mut server, mut count) = (Server::default(), 0);
    let mut work_for_ten_seconds = |server: &mut Server| {
        for _ in 0..10 {
            server.run(1000);
            for _ in 0..LIST_NAMES / 5 {
                count += 1;
                server.hold(0, &format!("released:{count}"), MINUTE_MS);
            }
        }
    };
    for n in 0..10 {
        server.hold(0, &format!("held:{n}"), MINUTE_MS);
        work_for_ten_seconds(&mut server);
    }
    let replies = server.list("", work_for_ten_seconds);
    assert!(replies.len() <= 8, "{} calls", replies.len());
    assert_eq!(BTreeSet::from_iter(replies.concat()).len(), 10);
}

#[test]
fn the_cursor_tells_nothing_about_a_name_that_is_not_listed() {
    let mut server = Server::default();
    ["held", "released"].iter().for_each(|name| server.hold(0, name, MINUTE_MS));
    assert_eq!(server.list("COUNT 1", |_| {}), [["held"]]);
}

#[test]
fn patterns_are_those_of_scan() {
    for (pattern, name, expected) in [
        ("lock:{a}*", "lock:{a}/b", true),
        ("*b*c", "abxbc", true),
        ("a?c", "ac", false),
        ("[^a-c]", "b", false),
        ("[c-a]x", "bx", true),
        ("\\*", "a", false),
        ("\\*", "*", true),
    ] {
        assert_eq!(matches(pattern.as_bytes(), name.as_bytes()), expected, "{pattern} {name}");
    }
}

proptest! {
    #![proptest_config(Config { rng_seed: RngSeed::Fixed(135), failure_persistence: None, ..Config::default() })]

    /// The start lies shortly before the tick in a cursor wraps around.
    #[test]
    fn a_lock_that_stays_held_is_listed_although_its_entry_moves(
        start_ms in 34_200_000_u64..34_400_000,
        due_in_ms in vec(100..MINUTE_MS, 1..200),
        pauses_ms in vec(0..2 * MINUTE_MS, 0..8),
        count in 1..20_u32,
    ) {
        let mut server = Server::default();
        server.run(start_ms);
        due_in_ms.iter().enumerate().for_each(|(n, ms)| server.hold(0, &n.to_string(), *ms));
        let mut pauses_ms = pauses_ms.into_iter();
        let replies = server.list(&format!("COUNT {count}"), |server| server.run(pauses_ms.next().unwrap_or(20)));
        prop_assert!(BTreeSet::from_iter(replies.concat()).len() == due_in_ms.len());
    }

    #[test]
    fn any_number_is_a_cursor(cursor in any::<u64>()) {
        let mut server = Server::default();
        prop_assert!(server.page(cursor, "").entries(|_| Some(())) == (0, Vec::new()));
        server.hold(0, "lock", MINUTE_MS);
        prop_assert!(server.page(cursor, "").entries(|_| Some(())).0 == 0);
    }
}
