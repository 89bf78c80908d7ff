//! Locks on a primary that Sentinel fails over.

use std::time::Duration;

use lockfence_client::{Error, Lockfence, Lost, Options, Released};
use lockfence_testkit::{
    Direction, Proxy, Received, Sentinel, Server, ServerBuilder, ServerKind, cmd, server_tests, wait_until,
};

use crate::{LONG, add_replica, client_of, get, info, is_free, ms, renewed, run};

/// Long enough for a failover on a busy machine.
const TTL: Duration = Duration::from_secs(30);

struct Watched {
    primary: Server,
    replica: Server,
    sentinel: Sentinel,
    locks: Lockfence,
}

/// A primary and a replica with a password, and a sentinel. The client is also given a sentinel that does not exist.
fn watched(builder: ServerBuilder) -> Watched {
    let server = || builder.clone().password("pass/word").arg("masterauth", "pass/word").start();
    let (primary, replica) = (server(), server());
    add_replica(&primary, &replica);
    let sentinel = Sentinel::of(&primary).down_after_ms(1000).start();
    sentinel.wait_known(1, 0);
    let url =
        format!("redis+sentinel://:pass%2Fword@127.0.0.1:1,127.0.0.1:{}/main", sentinel.server().port());
    let locks = client_of([url.as_str()]).ttl(TTL).build().unwrap();
    Watched { primary, replica, sentinel, locks }
}

/// For tests in which a failover loses data, or the old primary goes on answering.
fn without_replica_wait(kind: ServerKind) -> ServerBuilder {
    Server::builder(kind).arg("lockfence.replica-wait-ms", 0)
}

/// The number of waiters, or `None` if the server closed the connection, as it does when its role changes.
fn waiters(server: &Server) -> Option<i64> {
    match server.try_connect().ok()?.try_cmd(["LOCK.INFO", "lock"], LONG) {
        Received::Reply(reply) if !reply.is_nil() && !reply.is_err() => Some(reply.field("waiters").int()),
        _ => None,
    }
}

/// The old primary goes on answering with its old data.
#[test]
#[ignore = "long: make test-all"]
fn a_read_through_the_fence_sees_the_writes_at_the_new_primary() {
    let Watched { primary, replica, sentinel, locks } = watched(without_replica_wait(ServerKind::System));
    run(async {
        let held = get(&locks, Options::try_once().ttl(10 * LONG)).await;
        let fenced = held.fence_here().unwrap();
        fenced.write("count", 0).await.unwrap();
        replica.wait_in_sync(&primary);
        cmd!(primary.connect(), "ACL", "SETUSER", "default", "-slaveof", "-replicaof", "-client|kill").ok();
        sentinel.failover();
        sentinel.wait_primary(&replica);
        while cmd!(replica.connect(), "EXISTS", "followed").int() == 0 {
            // The failover closes connections, so a write may fail.
            let _ = fenced.write("followed", 1).await;
            tokio::time::sleep(ms(20)).await;
        }
        for _ in 0..5 {
            let count = fenced.call(redis::cmd("GET").arg("count")).await.unwrap();
            fenced.write("count", redis::from_redis_value::<u64>(count).unwrap() + 1).await.unwrap();
        }
        assert_eq!(
            [&primary, &replica].map(|server| cmd!(server.connect(), "GET", "count").text()),
            ["0", "5"]
        );
    });
}

/// The new primary has no replica, so it pauses. The TTL is the one that the manual advises for that.
#[test]
#[ignore = "long: make test-all"]
fn a_lock_that_was_replicated_stays_held_after_a_failover() {
    let Watched { primary, replica, sentinel, locks } = watched(Server::builder(ServerKind::System));
    run(async {
        let held = get(&locks, Options::try_once().ttl(ms(60_000))).await;
        replica.wait_in_sync(&primary);
        primary.kill9();
        sentinel.wait_primary(&replica);
        let state = || replica.info("lockfence")["lockfence_replica_wait_state"].clone();
        for wanted in ["paused", "ok"] {
            wait_until("the pause and its end", LONG, state, |state| state == wanted);
        }
        renewed(&held, 1).await;
        assert!(info(&replica, "holders").contains('1'));
        let here = held.fence_here().unwrap();
        here.write("data", "written").await.unwrap();
        let token = held.token();
        assert_eq!(held.release().await, Released::Ended);
        assert!(get(&locks, Options::wait_up_to(LONG)).await.token() > token);
    });
}

/// A renewal must not take it again on the new primary. The next token is higher, so the old holder's writes are
/// refused.
#[test]
fn a_lock_that_was_not_replicated_is_lost_in_a_failover() {
    let Watched { primary, replica, sentinel, locks } = watched(without_replica_wait(ServerKind::System));
    run(async {
        cmd!(replica.connect(), "CONFIG", "SET", "masterauth", "wrong").ok();
        cmd!(primary.connect(), "CLIENT", "KILL", "TYPE", "replica").int();
        let link = || replica.info("replication")["master_link_status"].clone();
        wait_until("no link", LONG, link, |link| link == "down");
        let held = get(&locks, Options::try_once().ttl(ms(15_000))).await;
        primary.kill9();
        assert!(matches!(held.lost().await, Lost::Broken(_)));
        assert_eq!(sentinel.primary_port(), replica.port());
        let here = held.fence_here().unwrap();
        let token = held.token();
        assert_eq!(held.release().await, Released::NotHeld);
        assert!(locks.settled(LONG).await && is_free(&replica));
        let next = get(&locks, Options::wait_up_to(LONG)).await;
        assert!(next.token() > token);
        assert!(matches!(here.write("data", "late").await, Err(Error::Fenced(_))));
    });
}

server_tests! {
    fn a_waiter_queues_again_at_the_new_primary(kind: ServerKind) {
        let Watched { primary, replica, sentinel, locks } = watched(Server::builder(kind));
        run(async {
            // Only the test starts a failover, even if a server stalls.
            cmd!(sentinel.connect(), "SENTINEL", "SET", "main", "down-after-milliseconds", 600_000).ok();
            let held = get(&locks, Options::wait_up_to(LONG).ttl(10 * LONG)).await;
            let waiting = tokio::spawn({
                let locks = locks.clone();
                async move { get(&locks, Options::wait_up_to(2 * LONG)).await }
            });
            wait_until("a waiter", LONG, || info(&primary, "waiters"), |seen| seen.contains('1'));
            replica.wait_in_sync(&primary);
            sentinel.failover();
            wait_until("the waiter at the new primary", LONG, || waiters(&replica), |waiters| *waiters == Some(1));
            assert!(held.is_held());
            let token = held.token();
            assert_eq!(held.release().await, Released::Ended);
            let second = waiting.await.unwrap();
            assert!(second.token() > token);
            assert_eq!(second.release().await, Released::Ended);
        });
    }

    /// The old primary never learns of the failover, and one sentinel goes on naming it.
    fn holders_and_waiters_leave_an_old_primary_that_still_answers(kind: ServerKind) {
        let (old, new) = (without_replica_wait(kind).start(), without_replica_wait(kind).start());
        // Only the test starts a failover, even if a server stalls.
        let watch = || Sentinel::of(&old).down_after_ms(600_000).start();
        let stale = watch();
        cmd!(old.connect(), "ACL", "SETUSER", "default", "-slaveof", "-replicaof", "-publish", "-client|kill").ok();
        cmd!(new.connect(), "ACL", "SETUSER", "default", "-publish").ok();
        new.replicate_from(&old);
        new.wait_in_sync(&old);
        let (leader, hung) = (watch(), watch());
        hung.server().pause();
        leader.wait_known(1, 0);
        let to_leader = Proxy::to(leader.server());
        let hosts = [hung.server().port(), stale.server().port(), to_leader.port()].map(|port| format!("127.0.0.1:{port}"));
        let url = format!("redis+sentinel://{}/main", hosts.join(","));
        let locks = client_of([url.as_str()]).ttl(10 * LONG).fence_timeout(LONG).build().unwrap();
        run(async {
            let held = get(&locks, Options::try_once()).await;
            let fenced = held.fence_here().unwrap();
            fenced.write("data", "before").await.unwrap();
            let waiting = tokio::spawn(async move { get(&locks, Options::wait_up_to(2 * LONG)).await });
            old.wait_blocked_clients(1);
            new.wait_in_sync(&old);
            leader.failover();
            leader.wait_primary(&new);
            cmd!(new.connect(), "ACL", "SETUSER", "default", "-slaveof", "-replicaof").ok();
            wait_until("the waiter at the new primary", LONG, || waiters(&new), |waiters| *waiters == Some(1));
            assert_eq!(cmd!(new.connect(), "LOCK.BREAK", "lock").int(), 1);
            assert!(matches!(held.lost().await, Lost::Broken(_)));
            assert!(waiting.await.unwrap().token() > held.token());
            // The first write after a pause needs the leader's report, even if the stale sentinel is faster.
            to_leader.delay(Direction::ToClient, ms(200));
            tokio::time::sleep(ms(500)).await;
            let late = fenced.write("data", "late").await;
            assert!(matches!(late, Err(Error::Fenced(_))), "{late:?}");
            // So does the first request of a new client.
            let newcomer = client_of([url.as_str()]).ttl(10 * LONG).node_timeout(LONG).build().unwrap();
            let _other = newcomer.try_acquire("other").await.unwrap();
            cmd!(old.connect(), "LOCK.INFO", "other").nil();
        });
        hung.server().resume();
    }

    fn sentinels_can_have_their_own_login_and_an_unknown_name_is_an_error(kind: ServerKind) {
        let server = Server::start(kind);
        let sentinel = Sentinel::watch(&server);
        let mut control = sentinel.connect();
        cmd!(control, "ACL", "SETUSER", "watcher", "on", ">seen", "allchannels", "+@all").ok();
        cmd!(control, "ACL", "SETUSER", "default", "off").ok();
        let url = format!("redis+sentinel://127.0.0.1:{}", sentinel.server().port());
        let login = "sentinel_user=watcher&sentinel_password=seen";
        run(async {
            let locks = client_of([format!("{url}/main/3?{login}").as_str()]).build().unwrap();
            let held = get(&locks, Options::try_once()).await;
            cmd!(server.connect(), "LOCK.INFO", "lock").nil();
            drop(held);
            for (wrong, cause) in [("/main", "uthentication"), (&format!("/other?{login}"), "knows no such name")] {
                let locks = client_of([format!("{url}{wrong}").as_str()]).build().unwrap();
                let refused = locks.acquire("lock", Options::wait_forever()).await;
                assert!(
                    matches!(&refused, Err(Error::RefusedByNodes(nodes)) if nodes[0].cause.contains(cause)),
                    "{refused:?}"
                );
            }
        });
    }
}
