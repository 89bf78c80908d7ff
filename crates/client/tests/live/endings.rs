//! How a lock ends: dropped anywhere, or lost before the work is done.

use std::pin::pin;

use futures_util::FutureExt as _;
use lockfence_client::{Error, Held, Lost, Options, Released, blocking};
use lockfence_testkit::{Direction, Proxy, Server, ServerKind, cmd, wait_until};

use crate::common::runtime;
use crate::relay::{Fault, relayed};
use crate::{LONG, client, client_of, get, is_free, ms, patient_client, run, three, until};

fn server() -> [Server; 1] {
    [Server::start(ServerKind::System)]
}

fn blocking_client(server: &Server) -> blocking::Lockfence {
    blocking::Lockfence::new(client_of([server.url().as_str()]).ttl(10 * LONG)).unwrap()
}

#[test]
fn with_lock_reports_a_break_that_only_the_release_finds() {
    let servers = server();
    let break_it = |name: &str| assert_eq!(cmd!(servers[0].connect(), "LOCK.BREAK", name).int(), 1);
    for options in [Options::try_once(), Options::try_once().hold_at_least(LONG)] {
        let in_async = run(client(&servers).with_lock("a", options, async |_: &Held| break_it("a")));
        let in_thread = blocking_client(&servers[0]).with_lock("b", options, |_| break_it("b"));
        for result in [in_async, in_thread] {
            assert!(matches!(result, Err(Error::Lost(Lost::Broken(_)))), "{result:?}");
        }
    }
}

#[test]
#[ignore = "long: make test-all"]
fn a_try_never_loses_to_the_clients_own_release() {
    let servers = three(ServerKind::System);
    for locks in [client(&servers[..1]), client(&servers)] {
        run(async {
            let task = tokio::spawn(async move {
                for _ in 0..100 {
                    locks.try_acquire("lock").await.unwrap().release().await;
                    tokio::select! {
                        biased;
                        _ = locks.try_acquire("lock").await.unwrap().release() => {}
                        () = tokio::task::yield_now() => {}
                    }
                    drop(locks.try_acquire("lock").await.unwrap());
                    drop(locks.acquire_all(["lock", "other"], Options::try_once()).await.unwrap());
                    tokio::select! {
                        _ = locks.try_acquire("lock") => {}
                        () = tokio::task::yield_now() => {}
                    }
                }
                assert!(locks.settled(LONG).await);
            });
            task.await.unwrap();
        });
    }
    let locks = blocking_client(&servers[0]);
    (0..100).for_each(|_| drop(locks.try_acquire("lock").unwrap()));
}

#[test]
fn a_try_waits_for_a_release_whose_future_was_dropped() {
    let servers = server();
    let proxy = Proxy::to(&servers[0]);
    let locks = client_of([proxy.url().as_str()]).ttl(10 * LONG).node_timeout(LONG).build().unwrap();
    run(async {
        let mut release = Box::pin(get(&locks, Options::try_once().without_renewal()).await.release());
        proxy.hold(Direction::ToServer);
        assert!((&mut release).now_or_never().is_none());
        wait_until("the release on its way", LONG, || proxy.held(), |held| *held > 0);
        drop(release);
        let mut next = pin!(locks.try_acquire("lock"));
        assert!((&mut next).now_or_never().is_none());
        assert_eq!(locks.stats().asked, 1, "the try must not begin before the release has an answer");
        proxy.pass();
        drop(next.await.unwrap());
    });
}

#[test]
fn a_lock_that_is_dropped_as_its_runtime_ends_or_later_is_released() {
    let servers = server();
    let locks = client_of([servers[0].url().as_str()]).ttl(10 * LONG).build().unwrap();
    let current_thread = || tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
    for runtime in [runtime, current_thread] {
        runtime().block_on(async { drop(get(&locks, Options::try_once()).await) });
        assert!(is_free(&servers[0]));
        let held = runtime().block_on(get(&locks, Options::try_once()));
        assert!(!is_free(&servers[0]));
        drop(held);
        assert!(is_free(&servers[0]));
    }
}

#[test]
fn locks_are_released_without_their_runtime_also_after_an_outage() {
    let servers = server();
    let locks = client_of([servers[0].url().as_str()]).ttl(10 * LONG).build().unwrap();
    let [during, after] = ["other", "lock"].map(|name| runtime().block_on(locks.try_acquire(name)).unwrap());
    servers[0].pause();
    drop(during);
    servers[0].resume();
    drop(after);
    wait_until("the release", LONG, || is_free(&servers[0]), |free| *free);
}

/// A client in a `static` outlives its locks, and the program may end right after the drop.
#[test]
fn a_blocking_lock_is_free_when_its_drop_returns() {
    let servers = server();
    let (proxy, mut conn) = (Proxy::to(&servers[0]), servers[0].connect());
    let locks = blocking::Lockfence::new(client_of([proxy.url().as_str()]).ttl(10 * LONG)).unwrap();
    proxy.delay(Direction::ToServer, ms(50));
    let mut state = || cmd!(conn, "LOCK.INFO", "lock").field("state").text();
    drop(locks.try_acquire("lock").unwrap());
    assert_eq!(state(), "free");
    drop(locks.acquire_all(["lock", "other"], Options::try_once()).unwrap());
    assert_eq!(state(), "free");
}

/// A second for each lock would exceed the limit.
#[test]
fn in_an_outage_only_the_first_drop_of_a_blocking_lock_waits() {
    let servers = server();
    let locks = blocking_client(&servers[0]);
    let held: Vec<_> = (0..2 * LONG.as_secs()).map(|n| locks.try_acquire(n.to_string()).unwrap()).collect();
    servers[0].pause();
    let dropping = std::thread::spawn(|| drop(held));
    wait_until("all drops", LONG, || dropping.is_finished(), |is_finished| *is_finished);
    servers[0].resume();
}

#[test]
fn a_blocking_client_that_is_dropped_on_a_thread_of_tokio_releases() {
    let servers = server();
    let held = blocking_client(&servers[0]).try_acquire("lock").unwrap();
    run(async { drop(held) });
    wait_until("the release", LONG, || is_free(&servers[0]), |free| *free);
}

#[test]
fn a_group_is_whole_at_its_grant_although_a_member_was_lost_during_the_wait() {
    let servers = server();
    let (locks, mut conn) = (client(&servers), servers[0].connect());
    for options in [Options::wait_up_to(LONG), Options::wait_up_to(LONG).without_renewal()] {
        run(async {
            cmd!(conn, "LOCK.ACQUIRE", "b", "other", 600_000).token();
            let waiting = tokio::spawn({
                let locks = locks.clone();
                async move { locks.acquire_all(["a", "b"], options).await }
            });
            servers[0].wait_blocked_clients(1);
            assert_eq!(cmd!(conn, "LOCK.BREAK", "a").int(), 1);
            assert_eq!(cmd!(conn, "LOCK.RELEASE", "b", "other").int(), 1);
            let group = waiting.await.unwrap().unwrap();
            for held in group.locks() {
                assert_eq!(locks.info(held.name()).await.unwrap().unwrap().token, held.token());
            }
            group.release().await;
        });
    }
}

#[test]
fn a_loss_is_an_error() {
    let servers = server();
    let lost = run(async { get(&client(&servers), Options::try_once().max_hold(ms(1))).await.lost().await });
    assert_eq!(Box::<dyn std::error::Error>::from(lost).to_string(), "held for as long as allowed");
}

#[test]
#[deny(unfulfilled_lint_expectations)]
fn a_lock_that_is_not_bound_gets_a_warning_and_is_released() {
    let servers = server();
    let (locks, in_thread, wait) =
        (client(&servers), blocking_client(&servers[0]), Options::wait_up_to(LONG));
    #[expect(unused_must_use)]
    run(locks.acquire("lock", wait)).unwrap();
    #[expect(unused_must_use)]
    run(locks.acquire_all(["lock"], wait)).unwrap();
    #[expect(unused_must_use)]
    in_thread.acquire("lock", wait).unwrap();
    #[expect(unused_must_use)]
    in_thread.acquire_all(["lock"], wait).unwrap();
    wait_until("the release", LONG, || is_free(&servers[0]), |free| *free);
}

#[test]
fn a_try_is_not_refused_for_a_lease_that_its_client_is_still_releasing() {
    let (_servers, relays, locks) = relayed(1);
    run(async {
        let held = get(&locks, Options::try_once()).await;
        relays[0].fail("LOCK.RELEASE", 1, Fault::Rejects("LOADING"));
        assert_eq!(held.release().await, Released::Unconfirmed);
        assert_eq!(get(&locks, Options::try_once()).await.release().await, Released::Ended);
    });
}

#[test]
fn a_try_is_not_refused_for_the_lease_of_a_try_whose_connection_was_closed() {
    let servers = server();
    let proxy = Proxy::to(&servers[0]);
    let locks = patient_client(&proxy.url());
    run(async {
        get(&locks, Options::try_once()).await.release().await;
        proxy.hold(Direction::ToClient);
        let close = async {
            until(|| !is_free(&servers[0])).await;
            // The first release fails too, as it does while the server is unreachable.
            servers[0].config_set("min-replicas-to-write", "1");
            proxy.cut();
            proxy.pass();
        };
        let (result, ()) = tokio::join!(locks.try_acquire("lock"), close);
        assert!(matches!(result, Err(Error::Indeterminate(_))), "{result:?}");
        until(|| cmd!(servers[0].connect(), "INFO", "errorstats").text().contains("NOREPLICAS")).await;
        servers[0].config_set("min-replicas-to-write", "0");
        assert_eq!(get(&locks, Options::try_once()).await.release().await, Released::Ended);
    });
}

#[test]
fn a_minimum_time_that_the_servers_refuse_fails_the_acquire() {
    let servers = three(ServerKind::System);
    let options = Options::wait_up_to(LONG).hold_at_least(ms(600_000));
    let is_refused =
        |error: Error| matches!(error, Error::RefusedByNodes(_)) && error.to_string().contains("60000");
    servers[0].config_set("lockfence.max-ttl-ms", "60000");
    run(async {
        // A majority keeps the lock.
        drop(client(&servers).acquire("kept", options).await.unwrap());
        servers[1].config_set("lockfence.max-ttl-ms", "60000");
        for locks in [client(&servers[..1]), client(&servers)] {
            assert!(is_refused(locks.acquire("lock", options).await.unwrap_err()));
            assert!(is_refused(locks.acquire_all(["lock", "other"], options).await.unwrap_err()));
            until(|| servers.iter().all(is_free)).await;
            assert_eq!(locks.stats().granted, 0);
        }
    });
}

#[test]
fn with_lock_reports_a_minimum_time_that_the_servers_refuse_after_the_work() {
    let servers = three(ServerKind::System);
    let limit = |ms: &str| servers.iter().for_each(|server| server.config_set("lockfence.max-ttl-ms", ms));
    for (name, locks) in [("one", client(&servers[..1])), ("three", client(&servers))] {
        limit("600000");
        let options = Options::try_once().hold_at_least(ms(600_000));
        let error = run(locks.with_lock(name, options, async |_: &Held| limit("60000"))).unwrap_err();
        assert!(matches!(error, Error::RefusedByNodes(_)), "{error:?}");
        assert!(error.to_string().contains("the work has run"), "{error}");
    }
}
