//! `doctor` advises stopping a slow primary only if a replica would replace it. tests/network has the slow disks.

use std::thread;
use std::time::Duration;

use lockfence_testkit::{Cluster, Sentinel, Server, ServerKind, wait_until};

use crate::common::*;
use crate::doctor::sound;
use crate::doctor_failover::{replica_of, turn_on};
use crate::patient::*;

/// The manual tells operators to look for these words.
const STOP: &str = "stop this server";

/// Stalls the servers until the module reports them as slow, which it then does for 30 s.
fn make_slow(servers: &[&Server]) {
    let stall = || {
        servers.iter().for_each(|server| server.pause());
        thread::sleep(Duration::from_millis(1500));
        servers.iter().for_each(|server| server.resume());
        thread::sleep(Duration::from_millis(300));
        servers.iter().all(|server| server.info("lockfence")["lockfence_stalling"] == "1")
    };
    wait_until("the servers to be slow", LONG * 2, stall, |is_slow| *is_slow);
}

/// Waits until the remedy for this slow server has these words, and returns it.
#[track_caller]
fn remedy_with(url: &str, server: &Server, words: &str) -> String {
    make_slow(&[server]);
    let ask = || {
        let report = end(at(url).args(["doctor", "--json", "--node-timeout", "30s"])).json();
        let mut slow = report["findings"].as_array().unwrap().iter().filter(|one| one["check"] == "slow");
        let finding = slow.find(|one| one["server"] == format!("127.0.0.1:{}", server.port()));
        finding.map(|one| one["remedy"].as_str().unwrap().to_owned()).unwrap_or_default()
    };
    wait_until(words, LONG, ask, |remedy| remedy.contains(words))
}

#[track_caller]
fn is_kept(url: &str, server: &Server, step: &str) {
    let remedy = remedy_with(url, server, step);
    assert!(remedy.starts_with("do not stop any server") && !remedy.contains(STOP), "{remedy}");
}

#[test]
#[ignore = "long: make test-all"]
fn a_primary_is_stopped_only_if_its_sentinels_can_replace_it() {
    let primary = sound().start();
    let replicas = [(); 2].map(|()| replica_of(&primary, sound().arg("replica-priority", "0")));
    turn_on(&primary, &replicas.each_ref(), "15000");
    let sentinels = [(); 3].map(|()| Sentinel::of(&primary).quorum(3).down_after_ms(600_000).start());
    sentinels.iter().for_each(|sentinel| sentinel.wait_known(2, 2));
    let tell_sentinels = |command| sentinels.iter().for_each(|sentinel| send(sentinel.server(), command));
    let url = &format!("redis+sentinel://127.0.0.1:{}/main", sentinels[0].server().port());

    is_kept(&primary.url(), &primary, "with the sentinels' URL");
    tell_sentinels("ACL SETUSER default -sentinel|master");
    is_kept(url, &primary, "\"not checked\"");
    tell_sentinels("ACL SETUSER default +sentinel|master");
    is_kept(url, &primary, "a quorum of 2");
    tell_sentinels("SENTINEL SET main quorum 2");
    is_kept(url, &primary, "the same replica-priority, such as 100");
    replicas.iter().chain([&primary]).for_each(|server| configure(server, "replica-priority 100"));
    remedy_with(url, &primary, STOP);

    sentinels[1..].iter().for_each(|sentinel| sentinel.server().kill9());
    is_kept(url, &primary, "Start any sentinel that is down");
    sentinels[1..].iter().for_each(|sentinel| sentinel.server().restart());
    remedy_with(url, &primary, STOP);
}

#[test]
#[ignore = "long: make test-all"]
fn a_primary_is_stopped_only_if_its_cluster_can_replace_it() {
    let cluster = Cluster::builder(ServerKind::System).replicas(2).start();
    // No failover may replace the primary that is down.
    cluster.nodes().iter().for_each(|node| send(node, "CONFIG SET cluster-node-timeout 600000"));
    let mut shards = [1, 2];
    shards.sort_by_key(|shard| cluster.node(*shard).port().to_string());
    let [first, second] = shards.map(|shard| cluster.node(shard));
    let url = &format!("redis+cluster://127.0.0.1:{}", first.port());
    for shard in shards {
        turn_on(cluster.node(shard), &cluster.replicas_of(shard), "15000");
    }
    let replicas = cluster.replicas_of(shards[0]);
    replicas.iter().for_each(|replica| configure(replica, "cluster-replica-no-failover yes"));
    let is_stopped = |shard| {
        let remedy = remedy_with(url, cluster.node(shard), STOP);
        let lock = remedy.split('\'').nth(1).expect(&remedy);
        assert_eq!(cluster.owner_index(lock), shard, "{lock}");
    };

    make_slow(&[first, second]);
    is_kept(url, first, "set cluster-replica-no-failover no");
    is_kept(url, second, "cluster-replica-no-failover yes with CONFIG SET on all but one");
    cluster.replicas_of(shards[1])[0].config_set("cluster-replica-no-failover", "yes");
    is_stopped(shards[1]);
    configure(replicas[0], "cluster-replica-no-failover no");
    is_stopped(shards[0]);
    assert!(!remedy_with(url, second, "needs its vote").contains(STOP));

    second.kill9();
    is_kept(url, first, "Start any primary that is down");
    second.restart();
    is_stopped(shards[0]);
}
