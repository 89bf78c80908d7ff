//! A cluster that is named by one of its servers.

use lockfence_client::{Options, Released};
use lockfence_testkit::{
    Cluster, PortLease, Proxy, Server, ServerKind, cmd, key_slot, server_tests, wait_until,
};

use crate::places::count;
use crate::{LONG, client_of, get, run};

fn wait_asked_for_slots(servers: &[Server], field: &str, times: u64) {
    let asked = || servers.iter().map(|server| count(server, "cluster|slots", field)).sum::<u64>();
    wait_until("CLUSTER SLOTS", LONG, asked, |asked| *asked >= times);
}

fn reset_counts(cluster: &Cluster) {
    cluster.nodes().iter().for_each(|node| cmd!(node.connect(), "CONFIG", "RESETSTAT").ok());
}

#[test]
fn locks_and_the_first_write_outlive_the_seed() {
    let cluster = Cluster::start(ServerKind::System);
    for (scheme, first, questions) in [
        ("redis+cluster", Options::try_once(), 1),
        ("redis", Options::try_once(), 2),
        ("redis", Options::wait_forever(), 2),
    ] {
        let owner = cluster.owner_index("lock");
        let seed = Proxy::to(cluster.node(owner));
        let locks = client_of([seed.url().replace("redis", scheme).as_str()]).build().unwrap();
        reset_counts(&cluster);
        run(async {
            let held = get(&locks, first).await;
            wait_asked_for_slots(cluster.nodes(), "calls", questions);
            held.release().await;
            seed.refuse();
            seed.cut();
            cluster.move_slot(key_slot(b"lock"), owner, (owner + 1) % 3);
            let held = get(&locks, Options::wait_up_to(LONG)).await;
            held.fence_here().unwrap().write("{lock}:data", scheme).await.unwrap();
            assert_eq!(held.release().await, Released::Ended);
        });
    }
}

#[test]
fn a_user_who_may_not_list_the_servers_is_refused_once() {
    let cluster = Cluster::builder(ServerKind::System).primaries(1).start();
    cmd!(cluster.node(0).connect(), "ACL", "SETUSER", "default", "-cluster|slots").ok();
    let locks = client_of([cluster.node(0).url().as_str()]).build().unwrap();
    run(async {
        for _ in 0..3 {
            let held = get(&locks, Options::try_once()).await;
            wait_asked_for_slots(cluster.nodes(), "rejected_calls", 1);
            held.extend().await.unwrap();
            held.fence_here().unwrap().write("{lock}:data", 1).await.unwrap();
            held.release().await;
        }
    });
    assert_eq!(count(cluster.node(0), "cluster|slots", "rejected_calls"), 1);
}

#[test]
fn behind_a_tunnel_no_request_goes_to_the_announced_address() {
    let nowhere = PortLease::take();
    let cluster = Cluster::builder(ServerKind::System).primaries(1).start();
    cluster.node(0).config_set("cluster-announce-port", &nowhere.port().to_string());
    let tunnel = Proxy::to(cluster.node(0));
    let locks = client_of([tunnel.url().as_str()]).build().unwrap();
    reset_counts(&cluster);
    run(async {
        let held = get(&locks, Options::try_once()).await;
        wait_asked_for_slots(cluster.nodes(), "calls", 1);
        held.release().await;
        cmd!(cluster.node(0).connect(), "CLUSTER", "DELSLOTS", key_slot(b"lock").to_string()).ok();
        let error = locks.try_acquire("lock").await.unwrap_err();
        assert!(error.to_string().contains("CLUSTERDOWN"), "{error}");
    });
    assert_eq!(count(cluster.node(0), "lock.acquire", "rejected_calls"), 1, "it has asked around");
}

#[test]
fn another_cluster_at_the_announced_address_grants_no_lock() {
    let [own, other] = [(); 2].map(|()| Cluster::builder(ServerKind::System).primaries(1).start());
    own.node(0).config_set("cluster-announce-port", &other.node(0).port().to_string());
    let locks = client_of([own.node(0).url().as_str()]).build().unwrap();
    reset_counts(&other);
    run(async {
        let held = get(&locks, Options::try_once()).await;
        wait_asked_for_slots(other.nodes(), "calls", 1);
        held.release().await;
        cmd!(own.node(0).connect(), "CLUSTER", "DELSLOTS", key_slot(b"lock").to_string()).ok();
        let error = locks.try_acquire("lock").await.unwrap_err();
        assert!(error.to_string().contains("CLUSTERDOWN"), "{error}");
    });
    assert_eq!(count(other.node(0), "lock.acquire", "calls"), 0);
}

server_tests! {
    fn a_server_without_a_cluster_gets_one_hello_that_needs_no_permission(kind: ServerKind) {
        let server = Server::start(kind);
        cmd!(server.connect(), "ACL", "SETUSER", "default", "-hello", "-cluster").ok();
        let locks = client_of([server.url().as_str()]).build().unwrap();
        run(async {
            for options in [Options::wait_forever(), Options::try_once()] {
                let held = get(&locks, options).await;
                held.fence_here().unwrap().write("data", 1).await.unwrap();
                held.release().await;
            }
        });
        assert_eq!(count(&server, "hello", "calls"), 1);
        assert!(cmd!(server.connect(), "ACL", "LOG").items().is_empty());
    }
}
