//! `lockfence doctor` and the conditions of `lockfence.replica-wait-ms`.

use std::process::Command;

use lockfence_testkit::{Cluster, Sentinel, Server, ServerBuilder, ServerKind, cmd, wait_until};

use crate::common::*;
use crate::doctor::{concludes, finds, set, sound, wait_aof};
use crate::relay;

pub(crate) const WAIT: &str = "lockfence.replica-wait-ms";
pub(crate) const NOTHING: &str = "A crash or a failover loses no lock and no fenced write.";
pub(crate) const NOT_YET: &str = "Until the findings are fixed";

pub(crate) fn replica_of(primary: &Server, builder: ServerBuilder) -> Server {
    let replica = builder.start();
    replica.replicate_from(primary);
    replica.wait_in_sync(primary);
    replica
}

#[track_caller]
pub(crate) fn wait_state(primary: &Server, line: &str) {
    let mut conn = primary.connect();
    wait_until(line, LONG, || cmd!(conn, "INFO", "lockfence").text(), |info| info.contains(line));
}

#[track_caller]
pub(crate) fn turn_on(primary: &Server, replicas: &[&Server], ms: &str) {
    // After a full sync, the stream can take another second to begin. The replica would count at once, and then lag.
    cmd!(primary.connect(), "DEBUG", "REPLICATE", "PING").ok();
    replicas.iter().for_each(|replica| replica.wait_in_sync(primary));
    replicas.iter().chain([&primary]).for_each(|server| set(server, WAIT, ms));
    wait_state(primary, &format!("replicas_counted:{}", replicas.len()));
    wait_state(primary, "replica_wait_state:ok");
    replicas.iter().for_each(|replica| wait_aof(replica));
}

pub(crate) fn through(sentinel: &Sentinel) -> Command {
    at(&format!("redis+sentinel://localhost:{}/{}", sentinel.server().port(), sentinel.name()))
}

#[test]
fn each_server_with_another_version_of_the_module_is_reported() {
    const FIELD: &str = concat!("lockfence_version:", env!("CARGO_PKG_VERSION"));
    // The reply must keep its length.
    let other_version =
        |_: &str, reply: &str| Some(reply.replace(FIELD, &FIELD.replace(|c: char| c.is_ascii_digit(), "0")));
    let (primary, replica) = (sound().start(), sound().start());
    let [to_primary, to_replica] = [&primary, &replica].map(|server| relay::to(server, other_version));
    set(&replica, "replica-announce-port", &to_replica.to_string());
    replica.replicate_from(&primary);
    replica.wait_in_sync(&primary);
    wait_aof(&replica);
    finds(at(&format!("127.0.0.1:{to_primary}")), &[("version", to_primary), ("version", to_replica)]);
    finds(lockfence([&primary]), &[("version", to_replica)]);
}

#[test]
fn the_advice_on_the_setting_depends_on_all_servers() {
    let (primary, other) = (sound().start(), sound().start());
    let replica = replica_of(&primary, sound());
    let bare = sound().without_module().start();
    let doctor = |servers: &[&Server]| end(lockfence(servers.iter().copied()).arg("doctor"));
    doctor(&[&primary]).prints("remedy: set lockfence.replica-wait-ms on every server");
    doctor(&[&primary, &other, &bare]).prints("load the module on every server, and only then set");
    let mut conn = replica.connect();
    cmd!(conn, "CONFIG", "SET", "requirepass", "other").ok();
    doctor(&[&primary]).prints("check that every server has the module, and only then");
    cmd!(conn, "CONFIG", "SET", "requirepass", "").ok();
}

#[test]
fn each_condition_of_sentinel() {
    let primary = sound().start();
    let [one, other] = [(); 2].map(|()| replica_of(&primary, sound()));
    turn_on(&primary, &[&one, &other], "15000");
    // The system's server may be Valkey 9.1, for which a longer time breaks a condition.
    let watch = || Sentinel::of(&primary).quorum(9).down_after_ms(9_000).start();
    let mut sentinels = vec![watch()];
    sentinels[0].wait_known(2, 0);
    let report = finds(through(&sentinels[0]), &[("failover", primary.port())]);
    assert!(report.to_string().contains("has no sentinel of its own"), "{report:#}");
    sentinels.extend([watch(), watch()]);
    sentinels.iter().for_each(|sentinel| sentinel.wait_known(2, 2));
    concludes(&finds(through(&sentinels[0]), &[]), NOTHING, &[]);
    concludes(&finds(lockfence([&primary]), &[]), "unknown", &[]);
    concludes(&finds(lockfence([&one]), &[("role", one.port())]), "unknown", &[]);

    for (name, wrong, right, check) in [
        (WAIT, "0", "15000", "failover"),
        (WAIT, "14000", "15000", "failover"),
        ("replica-priority", "10", "100", "failover"),
        ("appendonly", "no", "yes", "durability"),
    ] {
        set(&one, name, wrong);
        for program in [through(&sentinels[0]), lockfence([&primary])] {
            concludes(&finds(program, &[(check, one.port())]), NOT_YET, &[]);
        }
        set(&one, name, right);
    }
    wait_aof(&one);
    let set_priority = |value| [&primary, &one, &other].map(|server| set(server, "replica-priority", value));
    set_priority("0");
    concludes(&finds(through(&sentinels[0]), &[]), NOTHING, &["failover", "failover"]);
    set_priority("100");
    set(&one, "appendfsync", "everysec");
    concludes(&finds(through(&sentinels[0]), &[]), "if no primary restarts", &["durability"]);

    sentinels.push(watch());
    sentinels.iter().for_each(|sentinel| sentinel.wait_known(2, 3));
    let report = finds(through(&sentinels[0]), &[("failover", primary.port())]);
    assert!(report.to_string().contains("4 sentinels for 3 servers"), "{report:#}");
    let fourth = replica_of(&primary, sound());
    turn_on(&primary, &[&one, &other, &fourth], "15000");
    let report = finds(through(&sentinels[0]), &[("failover", primary.port())]);
    assert!(report.to_string().contains("exactly three servers"), "{report:#}");

    cmd!(sentinels[0].connect(), "ACL", "SETUSER", "default", "-sentinel|sentinels").ok();
    end(through(&sentinels[0]).arg("doctor")).prints("failover: not checked").prints("+sentinel|sentinels");
}

/// Without `resolve-hostnames`, a sentinel ignores a replica that announces a name.
#[test]
fn sentinels_must_know_both_replicas() {
    let primary = sound().start();
    let named = replica_of(&primary, sound().arg("replica-announce-ip", "localhost"));
    let other = replica_of(&primary, sound());
    turn_on(&primary, &[&named, &other], "15000");
    let sentinels = [(); 3].map(|()| Sentinel::of(&primary).quorum(9).down_after_ms(600_000).start());
    sentinels.iter().for_each(|sentinel| sentinel.wait_known(1, 2));
    let report = finds(through(&sentinels[0]), &[("failover", primary.port())]);
    assert!(report.to_string().contains("resolve-hostnames"), "{report:#}");
}

#[test]
fn what_stops_locks() {
    let primary = sound().start();
    set(&primary, WAIT, "600000");
    assert!(finds(lockfence([&primary]), &[("pause", primary.port())]).to_string().contains("no replica"));
    set(&primary, WAIT, "0");
    let renamed = replica_of(&primary, sound().config_line("rename-command ROLE hidden").may_die());
    let other = replica_of(&primary, sound());
    turn_on(&primary, &[&renamed, &other], "600000");
    let report = finds(lockfence([&primary]), &[("pause", renamed.port())]);
    concludes(&report, "if you promote the replica that is furthest ahead", &[]);
    renamed.kill9();
    wait_state(&primary, "replica_wait_state:paused");
    let report = finds(lockfence([&primary]), &[("pause", primary.port())]);
    assert!(report.to_string().contains(&format!("waits for 127.0.0.1:{}", renamed.port())), "{report:#}");
}

#[test]
#[ignore = "long: make test-all"]
fn a_shard_with_two_replicas_waits_for_twice_the_node_timeout() {
    let durable = |node: ServerBuilder| {
        node.arg("appendonly", "yes")
            .arg("appendfsync", "always")
            .arg("cluster-allow-replica-migration", "no")
    };
    let cluster = Cluster::builder(ServerKind::System).replicas(2).nodes(durable).start();
    let (primary, replicas) = (cluster.node(0), cluster.replicas_of(0));
    cluster.nodes().iter().for_each(|node| set(node, "cluster-node-timeout", "15000"));
    (0..3).for_each(|index| turn_on(cluster.node(index), &cluster.replicas_of(index), "30000"));
    concludes(&finds(lockfence([primary]), &[]), NOTHING, &[]);
    set(replicas[0], WAIT, "16000");
    concludes(&finds(lockfence([primary]), &[("failover", replicas[0].port())]), NOT_YET, &[]);
}
