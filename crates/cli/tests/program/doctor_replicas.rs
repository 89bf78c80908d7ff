//! `lockfence doctor` and replicas that are dead, still sync, come from another shard, or are only a backup.

use std::process::Command;

use lockfence_testkit::{
    Cluster, PortLease, Sentinel, Server, ServerBuilder, ServerKind, cmd, redis_cli, server_tests, wait_until,
};
use serde_json::Value;

use crate::common::*;
use crate::doctor::{concludes, finds, set, sound, sound_of};
use crate::doctor_failover::{NOT_YET, NOTHING, WAIT, replica_of, through, turn_on, wait_state};
use crate::patient::{assert_filled, fill, passes, send};

const NOT_ALL: &str = "Until all servers are up and have caught up";

#[track_caller]
fn wait_reply(server: &Server, command: &str, is_right: impl Fn(&str) -> bool) {
    let mut conn = server.connect();
    wait_until(
        command,
        LONG,
        || conn.cmd(Vec::from_iter(command.split(' '))).text(),
        |reply| is_right(reply),
    );
}

#[track_caller]
fn notes(report: &Value, text: &str) {
    assert!(report["notes"].to_string().contains(text), "expected {text:?} in {report:#}");
}

/// A full sync does not begin before the test ends.
fn delay_syncs(primary: &Server) {
    set(primary, "repl-diskless-sync", "yes");
    set(primary, "repl-diskless-sync-delay", "600");
}

/// A backup that lasts until it is dropped.
fn back_up(server: &Server) -> Running {
    delay_syncs(server);
    let mut cli = Command::new(redis_cli().unwrap());
    cli.args(["-p", &server.port().to_string(), "--rdb"]).arg(server.dir().join("backup.rdb"));
    let backup = start(&mut cli);
    wait_reply(server, "INFO replication", |info| info.contains("port=0,"));
    backup
}

fn durable_cluster(kind: ServerKind) -> Cluster {
    let node = |node: ServerBuilder| {
        let durable = node.arg("appendonly", "yes").arg("appendfsync", "always");
        durable.arg("cluster-allow-replica-migration", "no").may_die()
    };
    let cluster = Cluster::builder(kind).replicas(1).nodes(node).start();
    fill(cluster.node(0));
    (0..3).for_each(|index| turn_on(cluster.node(index), &cluster.replicas_of(index), "30000"));
    cluster
}

#[test]
fn a_shard_without_slots_has_a_finding_only_if_its_replica_would_drop_locks() {
    let buses = [(); 3].map(|()| PortLease::take());
    let [old, target, replica] = buses.each_ref().map(|bus| {
        let node = sound().without_module().arg("cluster-enabled", "yes").arg("cluster-port", bus.port());
        node.arg("repl-diskless-sync-delay", 0).start()
    });
    let load = |node: &Server| {
        cmd!(node.connect(), "MODULE", "LOAD", lockfence_testkit::module().to_str().unwrap()).ok();
        send(node, "CONFIG REWRITE");
    };
    load(&old);
    send(&old, "CLUSTER ADDSLOTSRANGE 0 16383");
    let id = cmd!(target.connect(), "CLUSTER", "MYID").text();
    for node in [&old, &replica] {
        cmd!(node.connect(), "CLUSTER", "MEET", "127.0.0.1", target.port(), buses[1].port()).ok();
        wait_reply(node, "CLUSTER NODES", |nodes| nodes.contains(&id));
    }
    send(&replica, &format!("CLUSTER REPLICATE {id}"));
    replica.wait_in_sync(&target);
    wait_reply(&old, "CLUSTER INFO", |info| info.contains("cluster_state:ok"));
    concludes(&finds(lockfence([&old]), &[]), "loses no lock", &["module", "module"]);
    load(&target);
    finds(lockfence([&old]), &[("module", replica.port())]);
    load(&replica);
    set(&target, "maxmemory-policy", "allkeys-lru");
    notes(&finds(lockfence([&old]), &[]), "may evict locks that are held; its shard has no slots yet");
}

#[test]
fn a_replica_that_still_syncs() {
    let primary = sound().start();
    let first = replica_of(&primary, sound());
    turn_on(&primary, &[&first], "15000");
    concludes(&finds(lockfence([&primary]), &[]), "loses no lock", &[]);
    delay_syncs(&primary);
    let second = sound().start();
    set(&second, WAIT, "15000");
    second.replicate_from(&primary);
    wait_reply(&primary, "INFO replication", |info| info.contains("slave1:"));
    let report = finds(lockfence([&primary]), &[]);
    concludes(&report, NOT_ALL, &["replicas"]);
    notes(&report, &format!("127.0.0.1:{} is connected, but has not caught up", second.port()));
}

#[test]
fn a_backup_of_a_single_server_is_no_replica() {
    let server = sound().start();
    let _backup = back_up(&server);
    concludes(&finds(lockfence([&server]), &[]), "locks stop until the server is back", &[]);
}

/// A host is replaced. `doctor` asks the new sentinel first, which has never known that host.
#[test]
#[ignore = "long: make test-all"]
fn servers_that_only_some_sentinels_remember() {
    let primary = sound().start();
    let (kept, dead) = (replica_of(&primary, sound()), replica_of(&primary, sound().may_die()));
    let watch = || Sentinel::of(&primary).quorum(9).down_after_ms(600_000).start();
    let old = [watch(), watch()];
    let dead_sentinel = watch();
    old.iter().for_each(|sentinel| sentinel.wait_known(2, 2));
    let dead_sentinel_port = dead_sentinel.server().port();
    drop(dead_sentinel);
    dead.kill9();
    let new_replica = replica_of(&primary, sound());
    turn_on(&primary, &[&kept, &new_replica], "15000");
    let new = watch();
    new.wait_known(2, 2);
    old.iter().for_each(|sentinel| sentinel.wait_known(3, 3));
    let report = finds(through(&new), &[]);
    concludes(&report, NOT_ALL, &["replicas", "replicas"]);
    notes(&report, "SENTINEL RESET");
    notes(&report, &format!("127.0.0.1:{}, which is not connected", dead.port()));
    notes(&report, &format!("the sentinel 127.0.0.1:{dead_sentinel_port} is down"));

    for sentinel in &old {
        cmd!(sentinel.connect(), "SENTINEL", "RESET", sentinel.name()).int();
        sentinel.wait_known(2, 2);
    }
    concludes(&finds(through(&new), &[]), NOTHING, &[]);
}

#[test]
#[ignore = "long: make test-all"]
fn a_clusters_replica_that_is_dead_and_left_out() {
    let cluster = durable_cluster(ServerKind::System);
    let (primary, replica) = (cluster.node(0), cluster.node(3));
    let _backups = [back_up(primary), back_up(cluster.node(4))];
    concludes(&finds(lockfence([primary]), &[]), NOTHING, &[]);
    cmd!(primary.connect(), "ACL", "SETUSER", "default", "-cluster|nodes").ok();
    concludes(&finds(lockfence([primary]), &[]), "unknown", &[]);
    cmd!(primary.connect(), "ACL", "SETUSER", "default", "+cluster|nodes").ok();
    cluster.kill(3);
    wait_state(primary, "replicas_counted:0");
    // Under the short timeout of `kill`, a node that stalls would count as dead too.
    [0, 1, 2, 4, 5].iter().for_each(|index| set(cluster.node(*index), "cluster-node-timeout", "15000"));
    let report = finds(lockfence([primary]), &[]);
    concludes(&report, NOT_ALL, &["replicas"]);
    notes(&report, &format!("127.0.0.1:{}, which is down", replica.port()));

    notes(&report, "send CLUSTER FORGET <node-id> to each node");
    for node in cluster.nodes().iter().filter(|node| node.is_alive()) {
        send(node, &format!("CLUSTER FORGET {}", cluster.id(3)));
    }
    passes(&primary.url());
    assert_filled(primary);
}

server_tests! {
    fn a_backup_is_no_replica_although_the_sentinels_list_it(kind: ServerKind) {
        let primary = sound_of(kind).arg("repl-diskless-sync", "no").start();
        let [one, other] = [(); 2].map(|()| replica_of(&primary, sound_of(kind)));
        turn_on(&primary, &[&one, &other], "900000");
        let backups = [back_up(&primary), back_up(&one)];
        let sentinels = [(); 3].map(|()| Sentinel::of(&primary).quorum(9).down_after_ms(600_000).start());
        sentinels.iter().for_each(|sentinel| sentinel.wait_known(3, 2));
        concludes(&finds(through(&sentinels[0]), &[]), NOTHING, &[]);
        concludes(&finds(lockfence([&primary]), &[]), "unknown", &[]);

        drop(backups);
        wait_reply(&primary, "INFO replication", |info| !info.contains("port=0,"));
        concludes(&finds(through(&sentinels[0]), &[]), NOTHING, &[]);

        set(&primary, "repl-diskless-sync", "no");
        let _fourth = replica_of(&primary, sound_of(kind));
        end(through(&sentinels[0]).args(["doctor", "--node-timeout", "1m"])).code(1).prints("this setup has 4");
    }

    fn a_moved_replica_that_can_be_elected(kind: ServerKind) {
        let cluster = durable_cluster(kind);
        let (primary, old_primary, moved) = (cluster.node(0), cluster.node(1), cluster.node(4));
        delay_syncs(primary);
        cmd!(moved.connect(), "CLUSTER", "REPLICATE", cluster.id(0)).ok();
        wait_reply(primary, "INFO replication", |info| info.contains("slave1:"));
        wait_reply(primary, "CLUSTER NODES", |table| table.matches(&format!("slave {}", cluster.id(0))).count() == 2);
        wait_state(old_primary, "replicas_counted:0");
        let fails = || {
            let report = finds(lockfence([primary]), &[("failover", primary.port())]);
            assert!(report["risk"].as_str().unwrap().contains(NOT_YET), "{report:#}");
            assert!(report["findings"].to_string().contains(&format!(":{} was moved", moved.port())), "{report:#}");
        };
        fails();

        // The replica needs no link to its new primary to be elected.
        set(moved, "masterauth", "wrong");
        set(moved, "masteruser", "nobody");
        let mut conn = primary.connect();
        let links = cmd!(conn, "CLIENT", "LIST", "TYPE", "replica").text();
        // The first link is that of the shard's own replica.
        for id in links.lines().skip(1).filter_map(|line| line.strip_prefix("id=")?.split(' ').next()) {
            cmd!(conn, "CLIENT", "KILL", "ID", id).int();
        }
        wait_reply(primary, "INFO replication", |info| !info.contains("slave1:"));
        fails();

        set(moved, "cluster-replica-no-failover", "yes");
        let report = finds(lockfence([primary]), &[]);
        assert!(report["risk"].as_str().unwrap().contains(NOT_ALL), "{report:#}");
    }
}
