//! Readers share their round trips, and take turns with writers.

use std::sync::Mutex;

use futures_util::future::join_all;
use lockfence_client::{Lockfence, Options};
use lockfence_testkit::{Direction, Proxy, Server, ServerKind, cmd};

use crate::{LONG, answer_once, calls, get, patient_client, places, run_in_order, until, warm_up};

const WAIT: Options = Options::wait_up_to(LONG);
const MANY: usize = 200;

pub(crate) fn count(server: &Server, field: &str) -> i64 {
    let info = cmd!(server.connect(), "LOCK.INFO", "lock");
    if info.is_nil() { 0 } else { info.field(field).int() }
}

/// Acquires and releases the lock, and records `name` while it is held.
async fn take_turn(locks: &Lockfence, options: Options, name: char, turns: &Mutex<String>) {
    let held = get(locks, options).await;
    turns.lock().unwrap().push(name);
    held.release().await;
}

#[test]
fn the_readers_of_a_free_lock_share_their_round_trips() {
    let server = Server::start(ServerKind::System);
    let proxy = Proxy::to(&server);
    let locks = patient_client(&proxy.url());
    run_in_order(async {
        warm_up(&locks).await;
        proxy.hold(Direction::ToClient);
        let round_trips = async {
            for holders in [1, 200] {
                until(|| count(&server, "holders") == holders).await;
                answer_once(&proxy);
            }
            proxy.pass();
        };
        let (holders, ()) = tokio::join!(join_all((0..200).map(|_| get(&locks, WAIT.shared()))), round_trips);
        drop(holders);
        assert!(locks.settled(LONG).await);
    });
}

/// Otherwise later waiters could take every slot from one whose result the application needs first.
#[test]
fn the_waiters_of_a_semaphore_keep_their_order() {
    let server = Server::start(ServerKind::System);
    let proxy = Proxy::to(&server);
    let locks = patient_client(&proxy.url());
    run_in_order(async {
        // If the library's thread read the first grant meanwhile, two threads would send the others' requests.
        proxy.hold(Direction::ToClient);
        let all_in_line = async {
            until(|| locks.stats().asked == MANY as u64).await;
            proxy.pass();
        };
        let waiters = join_all((0..MANY).map(|_| get(&locks, WAIT.limit(1_000))));
        let (holders, ()) = tokio::join!(waiters, all_in_line);
        assert!(holders.iter().map(lockfence_client::Held::token).is_sorted());
    });
}

/// Queues `readers`, then another client's writer, and then two later readers. Returns the order of their turns.
fn turns_around_a_writer(server: &Server, readers: usize) -> String {
    let (locks, other) = (patient_client(&server.url()), patient_client(&server.url()));
    let turns = Mutex::default();
    run_in_order(async {
        let held = get(&other, WAIT).await;
        let earlier = join_all((0..readers).map(|_| take_turn(&locks, WAIT.shared(), 'r', &turns)));
        let writer = async {
            // A request's time in transit counts against its reader, so the readers need a clear lead.
            until(|| places::queue(server).first().is_some_and(|(_, waited_ms)| *waited_ms > 1_000)).await;
            take_turn(&other, WAIT, 'W', &turns).await;
        };
        let later = async {
            until(|| count(server, "waiters") == 2).await;
            let later = join_all((0..2).map(|_| take_turn(&locks, WAIT.shared(), 'l', &turns)));
            tokio::join!(biased; later, held.release());
        };
        tokio::join!(earlier, writer, later);
    });
    turns.into_inner().unwrap()
}

#[test]
fn readers_pass_only_a_writer_that_came_after_them() {
    assert_eq!(turns_around_a_writer(&Server::start(ServerKind::System), 5), "rrrrrWll");
}

#[test]
fn a_grant_causes_few_refusals() {
    // A semaphore's grant invites one waiter for each free slot, and a writer that came before them makes them all wait again.
    for (options, refusals_per_grant) in [(WAIT.limit(10), 9), (WAIT.shared(), 2)] {
        let server = Server::start(ServerKind::System);
        let (locks, other) = (patient_client(&server.url()), patient_client(&server.url()));
        let turns = Mutex::default();
        run_in_order(async {
            let ours = join_all((0..MANY).map(|_| take_turn(&locks, options, 'r', &turns)));
            let writers = join_all((0..MANY).map(|_| take_turn(&other, WAIT, 'W', &turns)));
            tokio::join!(ours, writers);
        });
        // Each waiter has a granted request and a first refusal, and so may each writer.
        let ours = calls(&server, "lock.acquire") - MANY;
        assert!(ours <= (3 + refusals_per_grant) * MANY, "{ours}");
    }
}
