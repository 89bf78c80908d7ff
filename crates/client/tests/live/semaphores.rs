//! A semaphore's waiters share their round trips while it has free slots. They keep their order, and so do readers.

use std::time::Instant;

use futures_util::future::join_all;
use lockfence_client::{Held, Lockfence, Options, Released, Stats};
use lockfence_testkit::{Direction, Proxy, Server, ServerKind, cmd};
use tokio::runtime::{self, Runtime};
use tokio::task::JoinHandle;

use crate::readers::count;
use crate::relay::{Fault, Relay};
use crate::{LONG, answer_once, calls, get, is_free, ms, patient_client, run_in_order, until, warm_up};

const WAIT: Options = Options::wait_up_to(LONG);

#[test]
fn waiters_share_their_round_trips_after_a_writer() {
    let server = Server::start(ServerKind::System);
    let proxy = Proxy::to(&server);
    let locks = patient_client(&proxy.url());
    run_in_order(async {
        warm_up(&locks).await;
        cmd!(server.connect(), "LOCK.ACQUIRE", "lock", "writer/1", 600_000).token();
        let round_trips = async {
            until(|| count(&server, "waiters") == 1).await;
            cmd!(server.connect(), "LOCK.RELEASE", "lock", "writer/1").int();
            // The first waiter may be between two requests, so let it ask again.
            while count(&server, "holders") == 0 {
                answer_once(&proxy);
                tokio::task::yield_now().await;
            }
            answer_once(&proxy);
            until(|| count(&server, "holders") == 200).await;
            proxy.pass();
        };
        let (holders, ()) =
            tokio::join!(join_all((0..200).map(|_| get(&locks, WAIT.limit(200)))), round_trips);
        drop(holders);
        assert!(locks.settled(LONG).await);
    });
}

#[test]
fn a_full_semaphore_takes_one_request_for_each_grant() {
    let server = Server::start(ServerKind::System);
    let locks = patient_client(&server.url());
    let rivals: Vec<String> = (0..20).map(|number| format!("rival/{number}")).collect();
    for rival in &rivals {
        cmd!(server.connect(), "LOCK.ACQUIRE", "lock", rival, 600_000, "LIMIT", 20).token();
    }
    let began = Instant::now();
    run_in_order(async {
        let release = async {
            for rival in &rivals {
                until(|| count(&server, "waiters") == 1).await;
                cmd!(server.connect(), "LOCK.RELEASE", "lock", rival).int();
            }
        };
        tokio::join!(join_all(rivals.iter().map(|_| get(&locks, WAIT.limit(20)))), release)
    });
    // At the start and once a second, a waiter tries without waiting. It also repeats its request then, to keep its position.
    let repeats = 1 + 2 * usize::try_from(began.elapsed().as_secs()).unwrap();
    let ours = calls(&server, "lock.acquire") - rivals.len();
    assert!(ours <= rivals.len() + repeats, "{ours}");
}

/// Four waiters for four slots. The first has the lock, and has invited the others. The third and fourth have their grants, but
/// the second one's request was redirected to a proxy that holds it.
struct Overtaken {
    waiters: Vec<JoinHandle<Held>>,
    running: Runtime,
    stalled: Stall,
    locks: Lockfence,
    server: Server,
}

struct Stall {
    proxy: Proxy,
    _relay: Relay,
}

impl Overtaken {
    fn new(last: Options) -> Self {
        Self::on(Server::start(ServerKind::System), WAIT.limit(4), last.limit(4))
    }

    fn on(server: Server, earlier: Options, last: Options) -> Self {
        let (proxy, relay) = (Proxy::to(&server), Relay::to(&server));
        proxy.hold(Direction::ToServer);
        // Only the second waiter has this TTL.
        relay.fail("599999", 1, Fault::Rejects(format!("ASK 0 127.0.0.1:{}", proxy.port()).leak()));
        let (locks, stalled) = (patient_client(&relay.url()), Stall { proxy, _relay: relay });
        let running = runtime::Builder::new_current_thread().enable_all().build().unwrap();
        cmd!(server.connect(), "LOCK.ACQUIRE", "lock", "writer/1", 600_000).token();
        let start = |options: Options| {
            let locks = locks.clone();
            running.spawn(async move { get(&locks, options).await })
        };
        let waiters = [earlier, earlier.ttl(ms(599_999)), earlier, last].map(start).into();
        running.block_on(async {
            until(|| count(&server, "waiters") == 1).await;
            cmd!(server.connect(), "LOCK.RELEASE", "lock", "writer/1").int();
            until(|| count(&server, "holders") == 3).await;
        });
        Self { waiters, running, stalled, locks, server }
    }

    /// Lets the second waiter go on, and runs `work`.
    fn resume(running: &Runtime, stalled: &Stall, work: impl Future<Output = ()>) {
        stalled.proxy.pass();
        running.block_on(async { tokio::time::timeout(LONG / 4, work).await.expect("no deadlock") });
    }
}

#[test]
fn later_waiters_give_their_slots_back_if_an_earlier_one_is_refused() {
    let Overtaken { waiters, running, stalled, locks, server } = Overtaken::new(WAIT.hold_at_least(LONG));
    cmd!(server.connect(), "LOCK.ACQUIRE", "lock", "rival/1", 600_000, "LIMIT", 4).token();
    Overtaken::resume(&running, &stalled, async {
        // The application needs the first three together, and the rival never leaves.
        let mut waiters = waiters.into_iter();
        let first_three = join_all(waiters.by_ref().take(3)).await;
        let last = waiters.next().unwrap();
        assert!(!last.is_finished());
        drop(first_three);
        last.await.unwrap().release_now().await;
        until(|| count(&server, "holders") == 1).await;
    });
    assert_eq!(locks.stats(), Stats { asked: 4, granted: 4, refused: 0, lost: 0 });
}

#[test]
fn readers_that_are_used_in_order_do_not_deadlock_with_a_writer() {
    let server = Server::start(ServerKind::System);
    let Overtaken { waiters, running, stalled, server, .. } =
        Overtaken::on(server, WAIT.shared(), WAIT.shared());
    let other = patient_client(&server.url());
    let writer = running.spawn(async move { get(&other, WAIT).await.release().await });
    running.block_on(until(|| count(&server, "waiters") == 1));
    Overtaken::resume(&running, &stalled, async {
        for waiter in waiters {
            assert_eq!(waiter.await.unwrap().release().await, Released::Ended);
        }
        assert_eq!(writer.await.unwrap(), Released::Ended);
    });
}

#[test]
fn a_reader_behind_a_stalled_one_keeps_its_grant_at_its_deadline() {
    let last = Options::wait_up_to(ms(3_000)).shared();
    let mut overtaken = Overtaken::on(Server::start(ServerKind::System), WAIT.shared(), last);
    let last = overtaken.waiters.pop().unwrap();
    assert!(overtaken.running.block_on(last).unwrap().is_held());
}

/// Its node timeout, a quarter of its TTL, ends before its wait does.
#[test]
fn a_reader_that_has_given_its_grant_back_does_not_time_out() {
    let last = Options::wait_up_to(ms(4_000)).ttl(ms(8_000)).shared();
    let mut overtaken = Overtaken::on(Server::start(ServerKind::System), WAIT.shared(), last);
    let last = overtaken.waiters.pop().unwrap();
    assert!(overtaken.running.block_on(last).unwrap().is_held());
    assert!(calls(&overtaken.server, "lock.release") >= 2, "the writer's, and that of the first grant");
}

#[test]
fn invited_waiters_can_be_cancelled() {
    let Overtaken { mut waiters, running, stalled, server, .. } = Overtaken::new(WAIT);
    waiters.remove(2).abort();
    running.block_on(until(|| count(&server, "holders") == 2));
    assert!(!waiters[2].is_finished());
    waiters.remove(1).abort();
    Overtaken::resume(&running, &stalled, async {
        for waiter in waiters {
            waiter.await.unwrap().extend().await.unwrap();
        }
        until(|| is_free(&server)).await;
    });
}

/// Nothing renews the lease while its waiter waits for an earlier one.
#[test]
fn a_waiter_gives_its_slot_back_before_the_lease_runs_out() {
    let Overtaken { waiters, running, stalled, server, .. } = Overtaken::new(WAIT.ttl(ms(4_000)));
    // The other release is the writer's.
    running.block_on(until(|| calls(&server, "lock.release") == 2));
    Overtaken::resume(&running, &stalled, async {
        assert!(join_all(waiters).await.into_iter().all(|held| held.unwrap().is_held()));
    });
}

/// A worker thread runs the task that it spawned last before the others.
#[test]
fn waiters_queue_in_the_order_of_their_calls() {
    let server = Server::start(ServerKind::System);
    let locks = patient_client(&server.url());
    let runtime = runtime::Builder::new_multi_thread().worker_threads(1).enable_all().build().unwrap();
    let first_wins = runtime.spawn(async move {
        tokio::select! {
            biased;
            _ = get(&locks, WAIT.limit(1)) => true,
            _ = get(&locks, WAIT.limit(1)) => false,
        }
    });
    assert!(runtime.block_on(first_wins).unwrap());
}
