//! The error `UNCONFIRMED`: a command has run, but the replicas did not confirm it. The client treats it as a lost reply.

use std::fmt::Debug;

use futures_util::future::join_all;
use lockfence_client::{Error, Options, Released};
use lockfence_testkit::{Server, cmd};

use crate::relay::{Fault, Relay, relayed};
use crate::{LONG, get, is_free, ms, renewed, run, until, wait_everywhere, wait_released};

const ALWAYS: usize = usize::MAX;

fn unconfirmed(relays: &[Relay], word: &'static str, times: usize) {
    relays.iter().for_each(|relay| relay.fail(word, times, Fault::Unconfirmed));
}

#[track_caller]
fn assert_in_doubt<T: Debug>(result: &Result<T, Error>) {
    let is_in_doubt = |why: &str| why.starts_with("UNCONFIRMED") && why.ends_with("may or may not have run");
    assert!(matches!(result, Err(Error::Indeterminate(why)) if is_in_doubt(why)), "{result:?}");
}

/// Asserts the error that a lost reply to a lock command would give on that many servers.
#[track_caller]
fn assert_outage<T: Debug>(result: &Result<T, Error>, servers: usize) {
    match result {
        Err(Error::Indeterminate(why)) if servers == 1 => assert!(why.contains("UNCONFIRMED"), "{why}"),
        Err(Error::NoQuorum(_)) if servers > 1 => assert_names_the_cause(result),
        _ => panic!("{result:?}"),
    }
}

#[track_caller]
fn assert_names_the_cause<T: Debug>(result: &Result<T, Error>) {
    let Err(Error::NoQuorum(nodes)) = result else { panic!("{result:?}") };
    assert!(nodes.iter().any(|node| node.cause.starts_with("UNCONFIRMED")), "{nodes:?}");
}

fn text(server: &Server, key: &str) -> String {
    cmd!(server.connect(), "GET", key).text()
}

#[test]
fn a_write_is_in_doubt_runs_once_and_keeps_its_connection() {
    let (servers, relays, locks) = relayed(1);
    run(async {
        let held = get(&locks, Options::try_once()).await;
        let fenced = held.fence_here().unwrap();
        let incr = redis::cmd("INCR").arg("count").take();
        fenced.check().await.unwrap();
        let mut control = servers[0].connect();
        let mut connections = || {
            let stats = cmd!(control, "INFO", "stats").text();
            stats.lines().find(|line| line.starts_with("total_connections_received")).unwrap().to_owned()
        };
        let before = connections();
        unconfirmed(&relays, "FENCE.ADVANCE", ALWAYS);
        assert_in_doubt(&held.fence(&locks).await);
        unconfirmed(&relays, "FENCE.WRITE", ALWAYS);
        assert_in_doubt(&fenced.write("data", 1).await);
        // The later ones are deferred.
        unconfirmed(&relays, "FENCE.CALL", ALWAYS);
        join_all((0..20).map(|_| fenced.call(&incr))).await.iter().for_each(assert_in_doubt);
        fenced.check().await.unwrap();
        assert_eq!(connections(), before);
    });
    assert_eq!(text(&servers[0], "count"), "20");
    assert_eq!(["FENCE.ADVANCE", "FENCE.WRITE"].map(|word| relays[0].requests(word).len()), [1, 1]);
}

#[test]
fn an_acquire_that_gives_up_reports_an_outage_and_leaves_no_lease() {
    let wait = Options::wait_up_to(ms(1_500));
    for count in [1, 3] {
        let (servers, relays, locks) = relayed(count);
        unconfirmed(&relays, "LOCK.ACQUIRE", ALWAYS);
        run(async {
            for options in [Options::try_once(), wait, wait.without_renewal()] {
                let result = locks.acquire("lock", options).await;
                // A wait ends with a last try, unless its deadline interrupts a request, which then has no answer to report.
                if options == Options::try_once() {
                    assert_outage(&result, count);
                }
                assert!(matches!(result, Err(Error::Indeterminate(_) | Error::NoQuorum(_))), "{result:?}");
                assert!(locks.settled(LONG).await);
                wait_released(&servers);
            }
        });
    }
}

#[test]
fn a_waiter_on_one_server_retries_with_the_same_owner() {
    let (servers, relays, locks) = relayed(1);
    cmd!(servers[0].connect(), "LOCK.ACQUIRE", "lock", "other", 600_000).token();
    unconfirmed(&relays, "KEEP", 3);
    let other = async {
        until(|| !relays[0].requests("KEEP").is_empty()).await;
        cmd!(servers[0].connect(), "LOCK.RELEASE", "lock", "other").int()
    };
    let waiter = async { get(&locks, Options::wait_up_to(LONG)).await.release().await };
    assert_eq!(run(async { tokio::join!(waiter, other) }), (Released::Ended, 1));
    let requests = relays[0].requests("KEEP");
    assert!(requests.len() > 3 && requests.iter().all(|words| words[2] == requests[0][2]), "{requests:?}");
    assert!(is_free(&servers[0]));
}

#[test]
fn a_waiter_on_a_quorum_is_not_blocked_by_its_own_unconfirmed_leases() {
    for word in ["LOCK.ACQUIRE", "KEEP"] {
        let (servers, relays, locks) = relayed(3);
        for server in &servers {
            cmd!(server.connect(), "LOCK.ACQUIRE", "lock", "other", 500).token();
        }
        unconfirmed(&relays, word, 3);
        run(async {
            assert_eq!(get(&locks, Options::wait_up_to(LONG)).await.release().await, Released::Ended);
            wait_released(&servers);
        });
    }
}

#[test]
fn a_group_that_fails_leaves_no_lease_and_one_that_waits_is_granted() {
    for count in [1, 3] {
        let (servers, relays, locks) = relayed(count);
        let names = ["a", "b", "c", "d", "e", "lock"];
        let has_lease = |server: &Server, name: &str| {
            let info = cmd!(server.connect(), "LOCK.INFO", name);
            !info.is_nil() && info.field("holders").int() > 0
        };
        let is_all_free = || !servers.iter().any(|server| names.iter().any(|name| has_lease(server, name)));
        run(async {
            unconfirmed(&relays, "lock", 1);
            assert_outage(&locks.acquire_all(names, Options::try_once()).await, count);
            until(is_all_free).await;
            for word in ["lock", "LOCK.EXTEND"] {
                unconfirmed(&relays, word, 1);
                locks.acquire_all(names, Options::wait_up_to(LONG)).await.unwrap().release().await;
                until(is_all_free).await;
            }
        });
    }
}

#[test]
fn a_renewal_keeps_trying() {
    let (_servers, relays, locks) = relayed(1);
    run(async {
        let held = get(&locks, Options::try_once().ttl(ms(8_000))).await;
        unconfirmed(&relays, "LOCK.EXTEND", 1);
        renewed(&held, 1).await;
        assert!(held.is_held() && relays[0].requests("LOCK.EXTEND").len() >= 2);
    });
}

#[test]
fn extend_and_resume_can_be_repeated_and_detach_releases() {
    for count in [1, 3] {
        let (servers, relays, locks) = relayed(count);
        run(async {
            let held = get(&locks, Options::try_once()).await;
            wait_everywhere(&servers);
            unconfirmed(&relays, "LOCK.EXTEND", ALWAYS);
            assert_names_the_cause(&held.extend().await);
            unconfirmed(&relays, "LOCK.EXTEND", 0);
            let detached = held.detach().await.unwrap();
            unconfirmed(&relays, "LOCK.EXTEND", ALWAYS);
            assert_outage(&locks.resume(&detached).await, count);
            unconfirmed(&relays, "LOCK.EXTEND", 0);
            let held = locks.resume(&detached).await.unwrap();
            unconfirmed(&relays, "LOCK.EXTEND", ALWAYS);
            assert_names_the_cause(&held.detach().await);
            wait_released(&servers);
        });
    }
}
