//! Locks in a cluster, while their slots move between servers.

use lockfence_client::{Error, Lockfence, Options, Released};
use lockfence_testkit::{Cluster, Server, ServerKind, cmd, key_slot, server_tests, wait_until};

use crate::replica_wait::{field, wait_for_state};
use crate::{LONG, client_of, get, info, is_free, ms, renewed, run};

/// A client that is given one server of the cluster and one that does not exist.
fn client(cluster: &Cluster) -> Lockfence {
    let url = format!("redis+cluster://127.0.0.1:1,127.0.0.1:{}", cluster.node(0).port());
    client_of([url.as_str()]).build().unwrap()
}

/// The index of the server with the lock's slot, and that of another one.
fn from_to(cluster: &Cluster) -> (usize, usize) {
    let from = cluster.owner_index("lock");
    (from, (0..3).find(|index| *index != from).unwrap())
}

async fn waiting(locks: &Lockfence, at: &Server) -> tokio::task::JoinHandle<lockfence_client::Held> {
    let locks = locks.clone();
    let waiting = tokio::spawn(async move { get(&locks, Options::wait_up_to(LONG)).await });
    wait_until("a waiter", LONG, || info(at, "waiters"), |seen| seen.contains('1'));
    waiting
}

server_tests! {
    /// The slot moves while its lock is held, has a waiter, and is free.
    fn locks_follow_their_slots(kind: ServerKind) {
        let cluster = Cluster::start(kind);
        let locks = client(&cluster);
        run(async {
            for name in ["lock:{a}", "lock:{b}", "lock:{c}", "lock:{d}"] {
                let held = locks.acquire(name, Options::try_once()).await.unwrap();
                assert_eq!(cmd!(cluster.connect_for(name), "LOCK.INFO", name).field("holders").int(), 1);
                let data = name.replace("lock", "data");
                held.fence_here().unwrap().write(&data, "written").await.unwrap();
                assert_eq!(cmd!(cluster.connect_for(name), "GET", data).text(), "written");
                assert_eq!(held.release().await, Released::Ended);
            }

            let (from, to) = from_to(&cluster);
            let held = get(&locks, Options::try_once()).await;
            let fenced = held.fence_here().unwrap();
            fenced.write("{lock}", "before").await.unwrap();
            let second = waiting(&locks, cluster.node(from)).await;
            cluster.move_slot(key_slot(b"lock"), from, to);
            wait_until("the waiter there", LONG, || info(cluster.node(to), "waiters"), |seen| seen.contains('1'));
            renewed(&held, 1).await;
            fenced.write("{lock}", "after").await.unwrap();
            assert_eq!(cmd!(cluster.node(to).connect(), "GET", "{lock}").text(), "after");
            let token = held.token();
            assert_eq!(held.release().await, Released::Ended);
            let second = second.await.unwrap();
            assert!(second.token() > token);
            assert!(matches!(fenced.write("{lock}", "late").await, Err(Error::Fenced(_))));
            let token = second.token();
            assert_eq!(second.release().await, Released::Ended);

            cluster.move_slot(key_slot(b"lock"), to, from);
            let third = get(&locks, Options::try_once()).await;
            assert!(third.token() > token);
            drop(third);
            assert!(locks.settled(LONG).await);
            assert!(is_free(cluster.node(from)));
        });
    }

    fn a_cluster_works_by_the_plain_address_of_any_of_its_servers(kind: ServerKind) {
        let cluster = Cluster::start(kind);
        let locks = client_of([cluster.node(from_to(&cluster).1).url().as_str()]).build().unwrap();
        run(async {
            let _held = get(&locks, Options::try_once()).await;
            assert_eq!(locks.admin().list("*", 1).await[0].answer.as_ref().unwrap().len(), 1);
            let urls: Vec<String> = cluster.nodes().iter().map(Server::url).collect();
            let as_quorum = client_of(urls.iter().map(String::as_str)).build().unwrap();
            assert!(matches!(as_quorum.try_acquire("other").await, Err(Error::RefusedByNodes(_))));
        });
    }

    /// The lock is on another server.
    fn a_fence_moves_with_the_slot_of_its_data(kind: ServerKind) {
        let (server, cluster) = (Server::start(kind), Cluster::start(kind));
        let locks = client_of([server.url().as_str()]).build().unwrap();
        let data = client(&cluster);
        run(async {
            let held = get(&locks, Options::try_once()).await;
            let fenced = held.fence_at(&data, "fence:{lock}").await.unwrap();
            fenced.write("{lock}:data", "one").await.unwrap();
            let (from, to) = from_to(&cluster);
            cluster.move_slot(key_slot(b"lock"), from, to);
            fenced.write("{lock}:data", "two").await.unwrap();
            held.release().await;
            let next = get(&locks, Options::try_once()).await;
            let newer = next.fence_at(&data, "fence:{lock}").await.unwrap();
            assert!(matches!(fenced.write("{lock}:data", "late").await, Err(Error::Fenced(_))));
            newer.check().await.unwrap();
            assert_eq!(cmd!(cluster.node(to).connect(), "GET", "{lock}:data").text(), "two");
        });
    }

    fn during_a_slots_move_a_missing_key_is_asked_for_at_the_new_owner(kind: ServerKind) {
        let cluster = Cluster::start(kind);
        let locks = client(&cluster);
        run(async {
            let (from, to) = from_to(&cluster);
            cluster.begin_move(key_slot(b"lock"), from, to);
            let held = get(&locks, Options::try_once()).await;
            let at_new_owner = || {
                let mut conn = cluster.node(to).connect();
                cmd!(conn, "ASKING").ok();
                cmd!(conn, "LOCK.INFO", "lock").field("waiters").int()
            };
            assert_eq!(at_new_owner(), 0);
            assert!(matches!(locks.try_acquire("lock").await, Err(Error::Held { .. })));
            let second = tokio::spawn({
                let locks = locks.clone();
                async move { get(&locks, Options::wait_up_to(LONG)).await }
            });
            wait_until("a waiter", LONG, at_new_owner, |waiters| *waiters == 1);
            let token = held.token();
            assert_eq!(held.release().await, Released::Ended);
            let second = second.await.unwrap();
            assert!(second.token() > token);
            cluster.move_keys(key_slot(b"lock"), from, to);
            cluster.finish_move(key_slot(b"lock"), from, to);
            renewed(&second, 1).await;
            assert_eq!(second.release().await, Released::Ended);
        });
    }
}

#[test]
#[ignore = "long: make test-all"]
fn a_lock_stays_held_when_a_replica_takes_over() {
    let cluster = Cluster::builder(ServerKind::System).replicas(1).start();
    let locks = client(&cluster);
    run(async {
        let owner = cluster.owner_index("lock");
        let held = get(&locks, Options::wait_up_to(LONG).ttl(ms(20_000))).await;
        let replica = cluster.replicas_of(owner)[0];
        replica.wait_in_sync(cluster.node(owner));
        cluster.kill(owner);
        renewed(&held, 1).await;
        assert!(info(replica, "holders").contains('1'));
        let token = held.token();
        assert_eq!(held.release().await, Released::Ended);
        assert!(get(&locks, Options::wait_up_to(LONG)).await.token() > token);
    });
}

#[test]
#[ignore = "long: make test-all"]
fn holders_and_waiters_leave_a_primary_that_hangs() {
    let cluster = Cluster::builder(ServerKind::System).replicas(1).start();
    // The client is given only the server that will hang.
    let url = format!("redis+cluster://127.0.0.1:{}", cluster.owner("lock").port());
    let locks = client_of([url.as_str()]).build().unwrap();
    run(async {
        let owner = cluster.owner_index("lock");
        let (primary, replica) = (cluster.node(owner), cluster.replicas_of(owner)[0]);
        let held = get(&locks, Options::wait_up_to(LONG).ttl(10 * LONG)).await;
        let second = waiting(&locks, primary).await;
        replica.wait_in_sync(primary);
        cluster.nodes().iter().for_each(|node| node.config_set("cluster-node-timeout", "2000"));
        primary.pause();
        let clients = || replica.info("clients")["blocked_clients"].clone();
        wait_until("the waiter at the new primary", LONG, clients, |blocked| blocked == "1");
        assert_eq!(held.release().await, Released::Ended);
        assert!(second.await.unwrap().is_held());
        primary.resume();
    });
}

#[test]
#[ignore = "long: make test-all"]
fn writes_leave_a_primary_that_hangs_without_waiting_for_their_timeout() {
    let (server, cluster) =
        (Server::start(ServerKind::System), Cluster::builder(ServerKind::System).replicas(1).start());
    let locks = client_of([server.url().as_str()]).ttl(10 * LONG).fence_timeout(10 * LONG).build().unwrap();
    let data = client(&cluster);
    run(async {
        let owner = cluster.owner_index("lock");
        let (primary, replica) = (cluster.node(owner), cluster.replicas_of(owner)[0]);
        let held = get(&locks, Options::try_once()).await;
        wait_for_state(primary, "ok");
        let fenced = held.fence_at(&data, "fence:{lock}").await.unwrap();
        replica.wait_in_sync(primary);
        cluster.nodes().iter().for_each(|node| node.config_set("cluster-node-timeout", "2000"));
        primary.pause();
        assert!(matches!(fenced.write("{lock}:data", "unknown").await, Err(Error::Indeterminate(_))));
        let is_up = || cmd!(replica.connect(), "CLUSTER", "INFO").text().contains("cluster_state:ok");
        wait_until("the new primary", LONG, is_up, |up| *up);
        wait_until("no pause", LONG, || field(replica, "replica_wait_state"), |state| state != "paused");
        fenced.write("{lock}:data", "new").await.unwrap();
        assert_eq!(cmd!(replica.connect(), "GET", "{lock}:data").text(), "new");
        primary.resume();
    });
}
