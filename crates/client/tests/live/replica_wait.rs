//! A primary that holds its replies until its replicas have the change: `lockfence.replica-wait-ms`.

use std::time::{Duration, Instant};

use futures_util::future::join_all;
use lockfence_client::{Error, Held, Lockfence, Lost, Options, Released};
use lockfence_testkit::{Direction, Proxy, Server, ServerKind, cmd, server_tests, wait_until};
use redis::Value;

use crate::{LONG, add_replica, client_of, get, ms, run, wait_for_replica};

/// With one replica, a pause lasts until that replica is back.
pub(crate) fn replicated(kind: ServerKind) -> (Server, Server) {
    let start = || Server::builder(kind).arg("repl-diskless-sync-delay", 0).start();
    let (primary, replica) = (start(), start());
    add_replica(&primary, &replica);
    primary.config_set("lockfence.replica-wait-ms", "15000");
    wait_for_state(&primary, "ok");
    (primary, replica)
}

pub(crate) fn wait_for_state(primary: &Server, state: &str) {
    wait_until(state, LONG, || field(primary, "replica_wait_state"), |now| now == state);
}

pub(crate) fn field(server: &Server, name: &str) -> String {
    server.info("lockfence")[&format!("lockfence_{name}")].clone()
}

pub(crate) fn patient(server: &Server) -> Lockfence {
    client_of([server.url().as_str()]).ttl(LONG).fence_timeout(LONG).build().unwrap()
}

async fn count(held: &Held) -> Result<Vec<Value>, Error> {
    held.transaction().call(redis::cmd("INCR").arg("count")).commit().await
}

server_tests! {
    fn a_transaction_returns_when_the_replica_has_it(kind: ServerKind) {
        let (primary, replica) = replicated(kind);
        let locks = patient(&primary);
        run(async {
            let held = get(&locks, Options::try_once()).await;
            let group = locks.acquire_all(["a", "b"], Options::try_once()).await.unwrap();
            let fences = group.fence(&locks).await.unwrap();
            let before: u64 = field(&primary, "replies_held_total").parse().unwrap();
            assert_eq!(count(&held).await.unwrap(), [Value::Int(1)]);
            assert_eq!(fences.call(redis::cmd("INCR").arg("count")).await.unwrap(), Value::Int(2));
            fences.check().await.unwrap();
            assert_eq!(cmd!(replica.connect(), "GET", "count").text(), "2");
            assert!(field(&primary, "replies_held_total").parse::<u64>().unwrap() >= before + 3);
        });
    }

    fn a_write_that_is_not_confirmed_is_in_doubt_and_is_not_repeated(kind: ServerKind) {
        let (primary, replica) = replicated(kind);
        let locks = patient(&primary);
        run(async {
            let held = get(&locks, Options::try_once()).await;
            let (fenced, incr) = (held.fence_here().unwrap(), redis::cmd("INCR").arg("count").take());
            for (is_transaction, counted) in [(true, "1"), (false, "2")] {
                replica.pause();
                let error = if is_transaction { count(&held).await.err() } else { fenced.call(&incr).await.err() };
                let is_in_doubt = matches!(&error, Some(Error::Indeterminate(why)) if why.contains("may or may not have run"));
                assert!(is_in_doubt, "{error:?}");
                wait_for_state(&primary, "paused");
                let refused = count(&held).await;
                assert!(matches!(&refused, Err(Error::Refused(why)) if why.contains("NOREPLICAS")), "{refused:?}");
                replica.resume();
                wait_for_state(&primary, "ok");
                assert_eq!(cmd!(primary.connect(), "GET", "count").text(), counted);
            }
        });
    }

    fn holders_and_waiters_outlast_a_pause(kind: ServerKind) {
        let (primary, replica) = replicated(kind);
        let wait = |options: Options| {
            let (locks, waiters) = (patient(&primary), || crate::info(&primary, "waiters"));
            let before = waiters();
            let waiting = tokio::spawn(async move { get(&locks, options).await.token() });
            wait_until("one more waiter", LONG, waiters, |now| *now != before);
            waiting
        };
        run(async {
            let locks = patient(&primary);
            let (held, kept) = (get(&locks, Options::try_once()).await, locks.try_acquire("kept").await.unwrap());
            let first = wait(Options::wait_forever());
            replica.pause();
            assert!(matches!(kept.extend().await, Err(Error::NoQuorum(_))));
            wait_for_state(&primary, "paused");
            assert_eq!(held.release().await, Released::Ended);
            // This one begins with a try, which the server refuses.
            let second = wait(Options::wait_forever().without_renewal());
            let late = locks.acquire("lock", Options::wait_up_to(ms(1_500))).await;
            assert!(matches!(&late, Err(Error::NoQuorum(nodes)) if nodes[0].cause.contains("NOREPLICAS")), "{late:?}");
            replica.resume();
            assert!(first.await.unwrap() < second.await.unwrap());
            kept.extend().await.unwrap();
        });
    }

    fn in_a_pause_a_try_and_a_wait_name_the_missing_replica(kind: ServerKind) {
        let (primary, replica) = replicated(kind);
        let locks = patient(&primary);
        replica.kill9();
        wait_for_state(&primary, "paused");
        let options = [Options::try_once(), Options::wait_up_to(ms(300)), Options::wait_up_to(ms(1_200))];
        for refused in run(join_all(options.map(|options| locks.acquire("lock", options)))) {
            let error = refused.unwrap_err();
            assert!(matches!(error, Error::NoQuorum(_)), "{error:?}");
            assert!(error.to_string().contains(&format!("replica 127.0.0.1:{}", replica.port())), "{error}");
        }
    }

    fn a_background_check_is_no_fenced_write(kind: ServerKind) {
        let server = Server::start(kind);
        run(async {
            let held = get(&patient(&server), Options::try_once()).await;
            assert_eq!(cmd!(server.connect(), "LOCK.BREAK", "lock").int(), 1);
            assert!(matches!(held.lost().await, Lost::Broken(_)));
            assert_eq!(field(&server, "fenced_total"), "0");
            assert!(matches!(held.fence_here().unwrap().check().await, Err(Error::Fenced(_))));
            assert_eq!(field(&server, "fenced_total"), "1");
        });
    }
}

/// The proxy stands for a reply that is held: a tenth of this ttl is shorter.
#[test]
fn by_default_an_answer_may_take_longer_than_a_round_trip() {
    let server = Server::start(ServerKind::System);
    let proxy = Proxy::to(&server);
    let locks = Lockfence::builder().node(proxy.url()).ttl(ms(6_000)).build().unwrap();
    run(async {
        let _connected = locks.acquire("other", Options::try_once().ttl(LONG)).await.unwrap();
        proxy.delay(Direction::ToClient, ms(700));
        get(&locks, Options::try_once()).await.extend().await.unwrap();
    });
}

/// A primary, the link to its replica, and the replica.
pub(crate) fn with_distant_replica(delay: Duration) -> (Server, Proxy, Server) {
    let start = || Server::builder(ServerKind::System).arg("repl-diskless-sync-delay", 0).start();
    let (primary, replica) = (start(), start());
    let link = Proxy::to(&primary);
    cmd!(replica.connect(), "REPLICAOF", "127.0.0.1", link.port()).ok();
    wait_for_replica(&primary, &replica);
    link.delay(Direction::ToClient, delay);
    primary.config_set("lockfence.replica-wait-ms", "15000");
    wait_for_state(&primary, "ok");
    (primary, link, replica)
}

/// One connection gets one held reply for each round trip to the replica, so the last reply comes after the node timeout.
#[test]
fn a_request_does_not_time_out_while_earlier_ones_are_answered() {
    let (primary, _link, _replica) = with_distant_replica(ms(100));
    let locks = patient(&primary);
    for held in run(join_all((0..25).map(|n| locks.try_acquire(format!("lock:{n}"))))) {
        drop(held.unwrap());
    }
}

/// On a busy machine, starting 1,500 requests outlasts the default node timeout, and their round trips outlast the default lease.
#[test]
#[ignore = "long: make test-all"]
fn a_process_gets_and_extends_1500_locks_at_once() {
    let (primary, _link, _replica) = with_distant_replica(ms(1));
    let locks = Lockfence::builder().node(primary.url()).ttl(10 * LONG).node_timeout(LONG).build().unwrap();
    run(async {
        let held = join_all((0..1_500).map(|n| locks.try_acquire(format!("lock:{n}")))).await;
        let held: Vec<Held> = held.into_iter().map(Result::unwrap).collect();
        for extended in join_all(held.iter().map(Held::extend)).await {
            extended.unwrap();
        }
    });
}

/// The renewals of all locks take longer than the node timeout, on any machine.
#[test]
#[ignore = "long: make test-all"]
fn renewals_that_queue_behind_held_replies_lose_no_lock() {
    let (primary, _link, _replica) = with_distant_replica(ms(100));
    let locks = Lockfence::builder().node(primary.url()).build().unwrap();
    run(async {
        let held = join_all((0..40).map(|n| locks.try_acquire(format!("lock:{n}")))).await;
        let held: Vec<Held> = held.into_iter().map(Result::unwrap).collect();
        let ends: Vec<_> = held.iter().map(|held| Instant::now() + held.remaining() + ms(1_000)).collect();
        for (held, end) in held.iter().zip(ends) {
            while held.is_held() && Instant::now() + held.remaining() < end {
                tokio::time::sleep(ms(100)).await;
            }
        }
        assert_eq!(held.iter().filter(|held| held.is_held()).count(), 40);
    });
}
