//! Many waiters and many held locks in one process.

use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Instant;

use futures_util::FutureExt as _;
use futures_util::future::join_all;
use lockfence_client::{Builder, Error, Lockfence, Options, Released};
use lockfence_testkit::{Direction, Proxy, Server, ServerKind, by_length, cmd, server_tests, wait_until};

use crate::{
    LONG, answer_once, calls, client_of, get, info, ms, patient_client, renewed, run, run_in_order, three,
    until, wait_released,
};

const CONNECTIONS_MAX: u64 = 64;

/// A client for which no request times out, so that it replaces no connection.
fn patient(server: &Server) -> Builder {
    client_of([server.url().as_str()]).ttl(2 * LONG).node_timeout(LONG / 2)
}

/// Asserts how many connections the server accepts during `work`.
fn with_few_connections(server: &Server, work: impl Future<Output = ()>) {
    let accepted = || server.info("stats")["total_connections_received"].parse::<u64>().unwrap();
    let before = accepted();
    run(work);
    let connections = accepted() - before;
    assert!(connections <= CONNECTIONS_MAX, "{connections}");
}

fn all_are_served(server: &Server, waiters: usize, names: usize) {
    let locks = patient(server).build().unwrap();
    let name = |n: usize| format!("lock:{}", n % names);
    let mut control = server.connect();
    with_few_connections(server, async {
        let held = join_all((0..names).map(|n| locks.try_acquire(name(n)))).await;
        let wait = |n| {
            let (locks, name) = (locks.clone(), name(n));
            tokio::spawn(async move {
                locks.acquire(name, Options::wait_forever()).await.unwrap().release().await
            })
        };
        let waiting: Vec<_> = (0..waiters).map(wait).collect();
        let blocked = || cmd!(control, "CLIENT", "LIST").text().matches("flags=b").count();
        wait_until("waiters", LONG, blocked, |blocked| *blocked >= names.min(40));
        drop(held);
        for waiter in waiting {
            assert_eq!(waiter.await.unwrap(), Released::Ended);
        }
    });
}

#[test]
#[ignore = "long: make test-all"]
fn ten_thousand_waiters_are_served() {
    let server = Server::start(ServerKind::System);
    all_are_served(&server, 10_000, 1);
    all_are_served(&server, 10_000, 1_000);
}

#[test]
#[ignore = "long: make test-all"]
fn ten_thousand_held_locks_are_renewed() {
    let server = Server::start(ServerKind::System);
    let locks = patient(&server).build().unwrap();
    run(async {
        let mut held = Vec::new();
        for hundred in 0..100 {
            let acquire = |n| locks.acquire(format!("lock:{hundred}:{n}"), Options::wait_forever());
            held.extend(join_all((0..100).map(acquire)).await.into_iter().map(Result::unwrap));
        }
        let ends: Vec<_> = held.iter().map(|held| Instant::now() + held.remaining() + ms(1_000)).collect();
        for (held, end) in held.iter().zip(ends) {
            while held.is_held() && Instant::now() + held.remaining() < end {
                tokio::time::sleep(ms(100)).await;
            }
        }
        assert_eq!(held.iter().filter(|held| held.is_held()).count(), 10_000);
    });
}

/// In a backlog, the oldest waiter has too little time left to reach the front of the server's queue.
#[test]
fn after_a_timeout_the_waiter_with_the_most_time_left_goes_next() {
    let servers = three(ServerKind::System);
    for servers in [&servers[..1], &servers[..]] {
        let (locks, other) = (crate::client(servers), crate::client(servers));
        let served = AtomicU64::new(0);
        // On one thread, the locks' tasks begin in the order in which they were spawned.
        tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap().block_on(async {
            let held = get(&other, Options::try_once()).await;
            let first = async {
                locks.acquire("lock", Options::wait_up_to(ms(500))).await.unwrap_err();
                held.release().await;
            };
            let turn = async |times: u32| {
                let _held = get(&locks, Options::wait_up_to(times * LONG)).await;
                served.fetch_add(1, Ordering::Relaxed)
            };
            let ((), turns) = tokio::join!(biased; first, join_all([1, 3, 2].map(turn)));
            assert_eq!(turns, [1, 0, 2]);
            assert!(locks.settled(LONG).await);
        });
        wait_released(servers);
    }
}

/// A caller that cancels, as `tokio::time::timeout` does, hides its deadline. The newest waiter has probably the most time left.
#[test]
fn after_a_waiter_cancels_in_a_backlog_the_newest_goes_next() {
    let servers = [Server::start(ServerKind::System)];
    let (locks, other) = (crate::client(&servers), crate::client(&servers));
    let served = AtomicU64::new(0);
    // On one thread, the locks' tasks begin in the order in which they were spawned.
    tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap().block_on(async {
        let held = get(&other, Options::try_once()).await;
        let cancelled = async {
            // The second one spends all its wait behind the first.
            let both = join_all([(); 2].map(|()| locks.acquire("lock", Options::wait_forever())));
            tokio::time::timeout(ms(500), both).await.unwrap_err();
            held.release().await;
        };
        let turn = async |()| {
            let _held = get(&locks, Options::wait_forever()).await;
            served.fetch_add(1, Ordering::Relaxed)
        };
        let ((), turns) = tokio::join!(biased; cancelled, join_all([(); 3].map(turn)));
        assert_eq!(turns, [1, 2, 0]);
    });
}

/// The new calls join the client's queue before the tasks of the cancelled ones have left it.
#[test]
fn calls_that_follow_a_cancelled_backlog_keep_their_order() {
    let servers = [Server::start(ServerKind::System)];
    let (locks, other) = (crate::client(&servers), crate::client(&servers));
    let served = AtomicU64::new(0);
    run_in_order(async {
        let held = get(&other, Options::try_once()).await;
        let both = join_all([(); 2].map(|()| locks.acquire("lock", Options::wait_forever())));
        tokio::time::timeout(ms(200), both).await.unwrap_err();
        let turn = async |()| {
            let _held = get(&locks, Options::wait_forever()).await;
            served.fetch_add(1, Ordering::Relaxed)
        };
        let (turns, _) = tokio::join!(biased; join_all([(); 3].map(turn)), held.release());
        assert_eq!(turns, [0, 1, 2]);
    });
}

#[test]
fn one_waiter_that_cancels_does_not_reorder_the_others() {
    let servers = [Server::start(ServerKind::System)];
    let (locks, other) = (crate::client(&servers), crate::client(&servers));
    let served = AtomicU64::new(0);
    // On one thread, the locks' tasks begin in the order in which they were spawned.
    tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap().block_on(async {
        let held = get(&other, Options::try_once()).await;
        let cancelled = async {
            // The second one spends all its wait behind the first, and is cancelled when the first has the lock.
            let [first, second] = [(); 2].map(|()| get(&locks, Options::wait_forever()));
            let held = tokio::select! { biased; held = first => held, held = second => held };
            held.release().await;
        };
        let turn = async |()| {
            let _held = get(&locks, Options::wait_forever()).await;
            served.fetch_add(1, Ordering::Relaxed)
        };
        let release = async {
            tokio::time::sleep(ms(500)).await;
            held.release().await;
        };
        let ((), turns, ()) = tokio::join!(biased; cancelled, join_all([(); 3].map(turn)), release);
        assert_eq!(turns, [0, 1, 2]);
    });
}

server_tests! {
    fn waiters_share_connections(kind: ServerKind) {
        let server = Server::start(kind);
        all_are_served(&server, 300, 1);
        all_are_served(&server, 300, 150);
    }

    fn locks_that_replicas_acknowledge_share_connections(kind: ServerKind) {
        let (server, replica) = (Server::start(kind), Server::start(kind));
        replica.replicate_from(&server);
        replica.wait_in_sync(&server);
        let locks = patient(&server).min_replicas(1).build().unwrap();
        with_few_connections(&server, async {
            for held in join_all((0..300).map(|n| locks.try_acquire(format!("lock:{n}")))).await {
                assert!(held.unwrap().is_held());
            }
        });
    }

    fn waiters_that_use_all_connections_delay_neither_other_locks_nor_renewals(kind: ServerKind) {
        let server = Server::start(kind);
        let locks = client_of([server.url().as_str()]).build().unwrap();
        let mut control = server.connect();
        run(async {
            for n in 0..CONNECTIONS_MAX {
                cmd!(control, "LOCK.ACQUIRE", n, "other", 600_000).token();
                let locks = locks.clone();
                tokio::spawn(async move { locks.acquire(n.to_string(), Options::wait_forever()).await });
            }
            cmd!(control, "LOCK.ACQUIRE", "lock", "other", 500).token();
            let held = get(&locks, Options::wait_up_to(LONG)).await;
            renewed(&held, 1).await;
            assert_eq!(held.release().await, Released::Ended);
        });
    }

    fn local_waiters_keep_their_order_and_their_own_deadlines(kind: ServerKind) {
        let server = Server::start(kind);
        let locks = patient(&server).name("first").build().unwrap();
        let served = Arc::new(Mutex::new(Vec::new()));
        // On one thread, tasks begin in the order in which they were spawned.
        tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap().block_on(async {
            let held = get(&locks, Options::try_once()).await;
            let wait = |n| {
                let (locks, served) = (locks.clone(), served.clone());
                tokio::spawn(async move {
                    let _held = get(&locks, Options::wait_up_to(LONG)).await;
                    served.lock().unwrap().push(n);
                })
            };
            let waiting: Vec<_> = (0..6).map(wait).collect();
            let began = Instant::now();
            while info(&server, "waiters") == "0" {
                assert!(began.elapsed() < LONG, "no waiter");
                tokio::time::sleep(ms(5)).await;
            }
            let late = locks.acquire("lock", Options::wait_up_to(ms(50))).await;
            assert!(matches!(&late, Err(Error::TimedOut { by: Some(by), .. }) if by.to_string() == "first"), "{late:?}");
            assert_eq!(info(&server, "waiters"), "1");
            waiting[0].abort();
            waiting[3].abort();
            drop(held);
            join_all(waiting).await;
        });
        assert_eq!(*served.lock().unwrap(), [1, 2, 4, 5]);
    }

    /// As cron starts a job on all hosts. All can lose if the queue node stalls for 50 ms, so a few rounds may have no winner.
    fn of_clients_that_try_at_the_same_moment_one_wins(kind: ServerKind) {
        let servers = three(kind);
        run(async {
            let mut won = 0;
            for round in 0..20 {
                let try_once = |_| {
                    let locks = crate::client(&servers);
                    tokio::spawn(async move { locks.try_acquire(format!("lock:{round}")).await })
                };
                let results = join_all((0..5).map(try_once)).await;
                let winners = results.iter().flatten().flatten().count();
                assert!(winners <= 1, "{results:?}");
                won += winners;
            }
            assert!(won >= 15, "{won} of 20 rounds had a winner");
        });
    }
}

#[test]
#[ignore = "long: make test-all"]
fn a_burst_of_waiters_that_time_out_blames_no_server_and_loses_no_lock() {
    time_out_in_a_burst(by_length(30_000, 30_000, 100_000), 1);
}

#[test]
#[ignore = "long: make test-all"]
fn a_burst_of_waiters_for_different_locks_blames_no_server_either() {
    let count = by_length(5_000, 5_000, 20_000);
    time_out_in_a_burst(count, count);
}

/// An attempt that its deadline interrupts needs releases. In a burst, those would crowd out all other requests.
#[test]
fn waits_that_end_behind_a_burst_get_their_free_locks_with_one_request_each() {
    let (burst, late) = (600, 100);
    let server = Server::start(ServerKind::System);
    let proxy = Proxy::to(&server);
    let locks = patient_client(&proxy.url());
    run_in_order(async {
        locks.try_acquire("connect").await.unwrap().release().await;
        proxy.hold(Direction::ToClient);
        let tries = join_all((0..burst).map(|n| locks.try_acquire(format!("try:{n}"))));
        let waits = async {
            until(|| calls(&server, "lock.acquire") > 512).await;
            let options = Options::wait_up_to(ms(900)).without_renewal();
            let waits = join_all((0..late).map(|n| locks.acquire(format!("wait:{n}"), options)));
            // Their turn comes before their deadline, but the replies come after it.
            let answer = async {
                tokio::time::sleep(ms(100)).await;
                answer_once(&proxy);
                tokio::time::sleep(ms(900)).await;
                proxy.pass();
            };
            tokio::join!(waits, answer).0
        };
        let (tries, waits) = tokio::join!(tries, waits);
        assert!(tries.iter().chain(&waits).all(Result::is_ok));
        assert_eq!([calls(&server, "lock.acquire"), calls(&server, "lock.release")], [1 + burst + late, 1]);
    });
}

#[test]
#[ignore = "long: make test-all"]
fn an_acquire_past_the_limit_is_refused_at_once() {
    let server = Server::start(ServerKind::System);
    let locks = patient(&server).build().unwrap();
    cmd!(server.connect(), "LOCK.ACQUIRE", "lock", "other/1", 3_600_000).token();
    run_in_order(async {
        let mut waiting: Vec<_> =
            (0..100_000).map(|_| Box::pin(get(&locks, Options::wait_forever()))).collect();
        assert!(waiting.iter_mut().all(|waiter| waiter.now_or_never().is_none()));
        let error = locks.acquire("other", Options::wait_forever()).await.unwrap_err();
        assert!(matches!(&error, Error::Refused(cause) if cause.contains("100000")), "{error:?}");
        drop(waiting);
        assert_eq!(locks.try_acquire("other").await.unwrap().release().await, Released::Ended);
    });
}

fn time_out_in_a_burst(count: usize, names: usize) {
    let server = Server::start(ServerKind::System);
    let mut conn = server.connect();
    for name in 0..names {
        cmd!(conn, "LOCK.ACQUIRE", name, "other/1", 3_600_000).token();
    }
    let locks = Lockfence::builder().node(server.url()).build().unwrap();
    run_in_order(async {
        let leader = locks.try_acquire("leader").await.unwrap();
        let wait = |n: usize| {
            let (locks, name) = (locks.clone(), (n % names).to_string());
            tokio::spawn(async move { locks.acquire(name, Options::wait_up_to(ms(2_000))).await })
        };
        let waiting: Vec<_> = (0..count).map(wait).collect();
        for waiter in waiting {
            let result = waiter.await.unwrap();
            assert!(matches!(result, Err(Error::TimedOut { .. })), "{result:?}");
        }
        assert_eq!(leader.release().await, Released::Ended);
    });
}
