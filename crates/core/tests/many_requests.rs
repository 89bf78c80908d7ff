//! The work for a blocked request does not grow with the number of requests in its place.
#![allow(clippy::unwrap_used, clippy::panic, reason = "tests")]

use std::cell::Cell;
use std::cmp::Ordering;

use lockfence_core::clock::{Instant, Ttl};
use lockfence_core::ids::Mode;
use lockfence_core::queue::{Place, Request, Waiter};
use lockfence_core::wait_queues::{Departure, WaitQueues};

const NOW: Instant = Instant::from_micros(0);

thread_local!(static COMPARISONS: Cell<u64> = const { Cell::new(0) });

/// A handle that counts its comparisons, as a measure of work that needs no clock.
#[derive(Clone, Copy, Debug)]
struct Handle(u64);

impl Ord for Handle {
    fn cmp(&self, other: &Self) -> Ordering {
        COMPARISONS.set(COMPARISONS.get() + 1);
        self.0.cmp(&other.0)
    }
}

impl PartialOrd for Handle {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl PartialEq for Handle {
    fn eq(&self, other: &Self) -> bool {
        self.cmp(other).is_eq()
    }
}

impl Eq for Handle {}

fn blocked_in_place(handle: Handle) -> Waiter<Handle> {
    let ttl = Ttl::from_ms(1).unwrap();
    Waiter {
        owner: (*b"owner").into(),
        mode: Mode::Exclusive,
        since: NOW,
        waited_ms: 0,
        place: Some(Place { ends: NOW.plus_ms(1), client_id: 0 }),
        requests: vec![Request {
            ttl,
            min_token: None,
            with_info: false,
            keeps: false,
            until: None,
            client_id: 0,
            handle,
        }],
    }
}

/// So many requests join one place. Then they disconnect in another order, except the first.
fn comparisons_each(count: u64) -> u64 {
    let mut queues = WaitQueues::default();
    COMPARISONS.set(0);
    (0..count).for_each(|n| queues.enqueue(0, b"lock", blocked_in_place(Handle(n)), |_| NOW));
    for handle in (1..count).map(|n| Handle(n * 37 % count)) {
        let Some((_, Departure::Request(request))) = queues.disconnect(handle, NOW) else {
            panic!("{handle:?}")
        };
        assert_eq!(request.handle, handle);
    }
    assert_eq!(queues.len(), 1);
    COMPARISONS.get() / count
}

#[test]
fn twenty_times_the_requests_cost_about_as_much_each() {
    let (few, many) = (comparisons_each(100), comparisons_each(2_000));
    assert!(many < 3 * few, "{few} and {many} comparisons");
}
