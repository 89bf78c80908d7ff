//! What the queues of a server tell its timer, its limits and its statistics.
#![allow(clippy::unwrap_used, reason = "tests")]

use lockfence_core::clock::{Instant, Ttl};
use lockfence_core::ids::Mode;
use lockfence_core::limits::TTL_MS_MAX;
use lockfence_core::queue::{Place, Request, Waiter};
use lockfence_core::request::Acquire;
use lockfence_core::wait_queues::{Capacity, WaitQueues};

const NOW: Instant = Instant::from_micros(0);

fn blocked(handle: u32, until: Option<Instant>) -> Waiter<u32> {
    let ttl = Ttl::from_ms(1).unwrap();
    Waiter {
        owner: (*b"owner").into(),
        mode: Mode::Exclusive,
        since: NOW,
        waited_ms: 0,
        place: None,
        requests: vec![Request {
            ttl,
            min_token: None,
            with_info: false,
            keeps: false,
            until,
            client_id: 0,
            handle,
        }],
    }
}

fn place(ends: Instant) -> Waiter<u32> {
    Waiter { place: Some(Place { ends, client_id: 0 }), ..blocked(0, None) }
}

#[test]
fn a_queue_ends_with_its_last_waiter() {
    let mut queues = WaitQueues::default();
    queues.enqueue(0, b"lock", blocked(1, None), |_| NOW);
    assert!(!queues.is_empty());

    queues.withdraw(1, NOW).unwrap();
    assert!(queues.is_empty());
    assert!(queues.queue(0, b"lock").is_none());
    assert_eq!(queues.next_due(), None);
}

#[test]
fn contended_locks_are_listed_by_database() {
    let mut queues = WaitQueues::default();
    queues.enqueue(0, b"lock", blocked(1, None), |_| NOW);
    queues.enqueue(5, b"lock", blocked(2, None), |_| NOW);
    let databases = |db| queues.contended(db).iter().map(|key| key.db).collect::<Vec<_>>();
    assert_eq!(databases(Some(5)), [5]);
    assert_eq!(databases(None), [0, 5]);
}

#[test]
fn a_contended_lock_counts_once_however_many_wait_for_it() {
    let mut queues = WaitQueues::default();
    for (handle, db, name) in [(1, 0, b"a"), (2, 0, b"a"), (3, 0, b"b"), (4, 5, b"a")] {
        queues.enqueue(db, name, blocked(handle, None), |_| NOW);
    }
    assert_eq!(queues.contended_count(), 3);
}

#[test]
fn the_first_arrival_is_that_of_the_oldest_remaining_waiter() {
    let mut queues = WaitQueues::default();
    let later = NOW.plus_ms(10);
    queues.enqueue(5, b"lock", blocked(1, None), |_| NOW);
    queues.enqueue(0, b"lock", Waiter { since: later, ..blocked(2, None) }, |_| later);
    assert_eq!(queues.first_arrival(), Some(NOW));
    queues.withdraw(1, later).unwrap();
    assert_eq!(queues.first_arrival(), Some(later));
    queues.withdraw(2, later).unwrap();
    assert_eq!(queues.first_arrival(), None);
}

#[test]
fn the_earliest_check_timeout_or_end_of_a_place_is_due() {
    let mut queues = WaitQueues::default();
    let check = NOW.plus_ms(30);
    queues.enqueue(0, b"first", blocked(1, None), |_| check);
    assert_eq!(queues.next_due(), Some(check));
    queues.enqueue(0, b"second", blocked(2, Some(NOW.plus_ms(20))), |_| check);
    assert_eq!(queues.next_due(), Some(NOW.plus_ms(20)));
    queues.enqueue(0, b"third", place(NOW.plus_ms(10)), |_| check);
    assert_eq!(queues.next_due(), Some(NOW.plus_ms(10)));
}

#[test]
fn a_full_queue_takes_only_requests_that_add_nothing_to_it() {
    let is_taken = |waiter: Waiter<u32>, options: &str| {
        let mut queues = WaitQueues::default();
        queues.enqueue(0, b"lock", waiter, |_| NOW);
        let line = format!("owner 1000 {options}");
        let words: Vec<&[u8]> = line.split(' ').map(str::as_bytes).collect();
        let request = Acquire::parse(&words, 1..=TTL_MS_MAX).unwrap();
        queues.check_capacity(0, b"lock", &request, Capacity { all: 10, per_lock: 1 }).is_ok()
    };
    let with_request = || place(NOW.plus_ms(10));
    let without_request = || Waiter { requests: Vec::new(), ..with_request() };
    assert!(is_taken(with_request(), "KEEP 100"));
    assert!(is_taken(without_request(), "WAIT 100 KEEP 100"));
    assert!(!is_taken(with_request(), "WAIT 100 KEEP 100"));
}

#[test]
fn a_whole_wait_includes_the_time_in_the_client() {
    let waiter = Waiter { waited_ms: 7, ..blocked(1, None) };
    assert_eq!(waiter.whole_wait_us(NOW.plus_ms(20)), 27_000);
}

#[test]
fn all_queues_can_be_made_due_at_once() {
    let mut queues = WaitQueues::default();
    queues.enqueue(0, b"lock", blocked(1, None), |_| NOW.plus_ms(30));
    queues.enqueue(5, b"lock", blocked(2, None), |_| NOW.plus_ms(30));
    assert!(queues.due_checks(NOW, 10).is_empty());
    queues.check_all(NOW);
    assert_eq!(queues.due_checks(NOW, 10).len(), 2);
}
