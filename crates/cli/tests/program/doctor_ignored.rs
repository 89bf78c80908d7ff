//! `lockfence doctor` and the links in `lockfence.ignored-replicas`.

use std::process::Command;

use lockfence_testkit::{Cluster, Server, ServerBuilder, ServerKind};

use crate::common::*;
use crate::doctor::{concludes, finds, set, sound};
use crate::doctor_defaults::{UP_TO_DATE, watch};
use crate::doctor_failover::{NOT_YET, NOTHING, replica_of, through, turn_on, wait_state};
use crate::patient::*;

const IGNORED: &str = "lockfence.ignored-replicas";

fn address(server: &Server) -> String {
    format!("127.0.0.1:{}", server.port())
}

#[test]
fn under_sentinel_only_a_replica_that_cannot_be_promoted_may_be_ignored() {
    let primary = sound().start();
    let [one, other, backup] = [(); 3].map(|()| replica_of(&primary, sound()));
    let sentinels = watch(&primary, &[&one, &other, &backup], 3);
    let doctor = || through(&sentinels[0]);
    let ignore = |list: &str| [&primary, &one, &other].map(|server| set(server, IGNORED, list));

    set(&primary, IGNORED, &address(&backup));
    wait_state(&primary, "replicas_ignored:1");
    for doctor in [doctor(), lockfence([&primary])] {
        let report = finds(doctor, &[("failover", primary.port())]);
        assert!(report.to_string().contains("set replica-priority 0 on it"), "{report:#}");
        concludes(&report, NOT_YET, &["failover"; 2]);
    }
    set(&backup, "replica-priority", "0");
    advises_through(doctor(), "give every server the same lockfence.ignored-replicas");
    ignore(&address(&backup));
    concludes(&finds(doctor(), &[]), UP_TO_DATE, &[]);

    // The host alone names the primary too, which this replica would ignore after a failover.
    set(&one, IGNORED, "127.0.0.1");
    finds(doctor(), &[("failover", one.port())]);

    ignore(&format!("localhost:{}", backup.port()));
    wait_state(&primary, "replicas_counted:3");
    advises_through(doctor(), "names are not resolved");
    advises_through(doctor(), &format!("{}, add it to {IGNORED}", address(&backup)));

    // The safe setup still has its three servers, whatever the settings of the ignored one.
    ignore(&address(&backup));
    set(&backup, "appendonly", "no");
    turn_on(&primary, &[&one, &other], "15000");
    concludes(&finds(doctor(), &[]), NOTHING, &[]);
}

#[track_caller]
fn advises_through(doctor: Command, words: &str) {
    let report = finds(doctor, &[]);
    assert!(report["notes"].to_string().contains(words), "{report:#}");
}

/// Like a migration tool, this link announces a port at which nothing answers.
#[test]
fn a_link_that_pauses_locking_is_named_with_the_setting() {
    let primary = sound().start();
    let replicas = [(); 2].map(|()| replica_of(&primary, sound()));
    let tool = replica_of(&primary, sound().arg("replica-announce-port", "1"));
    turn_on(&primary, &[&replicas[0], &replicas[1], &tool], "600000");
    tool.pause();
    wait_state(&primary, "replica_wait_state:paused");
    advises(&primary.url(), "findings", &format!("promote 127.0.0.1:1, add it to {IGNORED}"));
    for server in replicas.iter().chain([&primary]) {
        configure(server, &format!("{IGNORED} 127.0.0.1:1"));
    }
    assert!(passes(&primary.url()).contains(PROMISE));
    fill(&primary);
    tool.resume();
}

#[test]
#[ignore = "long: make test-all"]
fn in_a_cluster_only_a_replica_that_cannot_be_elected_may_be_ignored() {
    let durable = |node: ServerBuilder| node.arg("appendonly", "yes").arg("appendfsync", "always");
    let cluster = Cluster::builder(ServerKind::System).replicas(1).nodes(durable).start();
    let (url, primary, replica) = (cluster.node(0).url(), cluster.node(0), cluster.replicas_of(0)[0]);
    configure(primary, &format!("{IGNORED} {}", address(replica)));
    advises(&url, "findings", "set cluster-replica-no-failover yes on it");
    configure(replica, "cluster-replica-no-failover yes");
    passes(&url);
    set(replica, "requirepass", "other");
    advises(&url, "not_checked", "a host that can reach that replica");
}
