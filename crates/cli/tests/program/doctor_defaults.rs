//! `lockfence doctor` under the module's defaults: a finding wherever one fault can still lose data, and otherwise only notes.

use std::fs;

use lockfence_core::replicas::Pause;
use lockfence_testkit::{Cluster, Sentinel, Server, ServerKind, cmd, module, server_tests};

use crate::common::*;
use crate::doctor::{concludes, finds, forgetful, set, sound, wait_aof};
use crate::doctor_failover::{NOT_YET, WAIT, replica_of, through, wait_state};
use crate::patient::*;
use crate::relay;

pub(crate) const UP_TO_DATE: &str = "loses no lock and no fenced write while all replicas are up to date.";

fn stock(kind: ServerKind) -> Server {
    Server::builder(kind).default_lease_file().arg("save", "3600 1").start()
}

fn write_fenced(server: &Server) {
    let mut conn = server.connect();
    let token = cmd!(conn, "LOCK.ACQUIRE", "{b}writer", "ann", 600_000).token();
    cmd!(conn, "FENCE.WRITE", "{b}writer", token, "{b}state", "new").ok();
}

/// Their quorum is out of reach, so that a busy machine causes no failover.
pub(crate) fn watch(primary: &Server, replicas: &[&Server], count: u64) -> Vec<Sentinel> {
    let sentinels =
        Vec::from_iter((0..count).map(|_| Sentinel::of(primary).quorum(9).down_after_ms(9_000).start()));
    sentinels.iter().for_each(|sentinel| sentinel.wait_known(replicas.len() as u64, count - 1));
    wait_state(primary, &format!("replicas_counted:{}", replicas.len()));
    wait_state(primary, "replica_wait_state:ok");
    replicas.iter().for_each(|replica| wait_aof(replica));
    sentinels
}

server_tests! {
    fn a_stock_server_passes_until_it_serves_a_fenced_write(kind: ServerKind) {
        let server = stock(kind);
        fill(&server);
        cmd!(server.connect(), "FENCE.WRITE", "{b}lock", 1, "{b}data", "stale").assert_err_prefix("FENCED");
        cmd!(server.connect(), "FENCE.CHECK", "{b}lock", info(&server, "{b}lock").field("token").token()).no_err();
        concludes(&finds(lockfence([&server]), &[]), "gives no lock a second holder", &["durability"]);
        write_fenced(&server);
        let report = finds(lockfence([&server]), &[("durability", server.port())]);
        concludes(&report, "A crash gives no lock a second holder, but can lose recent writes.", &[]);
        follow_the_steps_for_the_aof(&server);
        assert!(passes(&server.url()).contains(PROMISE));
    }
}

#[test]
fn fenced_writes_do_not_hide_what_can_give_a_second_holder() {
    let servers = [sound().start(), sound().start(), stock(ServerKind::System)];
    let (stock, expected) = (&servers[2], [("durability", servers[2].port())]);
    write_fenced(stock);
    concludes(&finds(lockfence(&servers), &expected), "gives no lock a second holder", &[]);
    set(stock, "lockfence.lease-file", "no");
    concludes(&finds(lockfence(&servers), &expected), "or give a lock a second holder", &[]);
    concludes(&finds(lockfence([stock]), &expected), "and give a lock a second holder", &[]);
}

#[test]
fn a_module_that_a_restart_would_forget() {
    for by_hand in [false, true] {
        let server = sound().without_module().start();
        send(&server, &format!("MODULE LOAD {}", module().display()));
        fill(&server);
        let risk = advises(&server.url(), "findings", "send CONFIG REWRITE, or add loadmodule");
        assert!(risk.contains("unable to start"), "{risk}");
        if by_hand {
            add_line(&server, &format!("loadmodule {}", module().display()));
        } else {
            send(&server, "CONFIG REWRITE");
        }
        passes(&server.url());
        server.shutdown_saving();
        server.restart();
        assert_filled(&server);
        passes(&server.url());
    }
}

#[test]
fn a_running_quarantine_is_a_note() {
    let server = sound().arg("lockfence.quarantine-ms", "3600000").start();
    let report = finds(lockfence([&server]), &[]);
    concludes(&report, PROMISE, &["quarantine"]);
    assert!(report.to_string().contains("it grants no locks for another 59m"), "{report:#}");
}

#[test]
fn the_directory_of_a_server_under_sentinel_on_a_lone_server() {
    const REMEDY: &str = "CONFIG SET lockfence.replica-wait-ms 0";
    let primary = sound().start();
    let replica = replica_of(&primary, sound());
    drop(watch(&primary, &[&replica], 1));
    primary.kill9();
    drop(replica);
    primary.restart();
    advises(&primary.url(), "findings", REMEDY);
    assert!(Pause::Stranded.to_string().contains(REMEDY));
    send(&primary, REMEDY);
    fill(&primary);
    passes(&primary.url());
}

#[test]
fn a_server_that_saves_nothing_is_advised_a_lease_file() {
    let server = forgetful();
    advises(&server.url(), "findings", "set lockfence.lease-file yes with CONFIG SET and in redis.conf");
    configure(&server, "lockfence.lease-file yes");
    finds(lockfence([&server]), &[]);
    fill(&server);
    server.kill9();
    server.restart();
    cmd!(server.connect(), "LOCK.ACQUIRE", "{b}lock", "bob", 1000).nil();
}

#[test]
fn a_lease_file_that_fails() {
    let server = stock(ServerKind::System);
    let obstacle = server.dir().join(format!("port-{}.lockfence-leases", server.port()));
    fs::create_dir(&obstacle).unwrap();
    fill(&server);
    wait_state(&server, "lease_file_failing:1");
    assert!(advises(&server.url(), "findings", "The lease file fails").contains(NOT_YET));
    fs::remove_dir(&obstacle).unwrap();
    wait_state(&server, "lease_file_failing:0");
    finds(lockfence([&server]), &[]);
}

#[test]
fn a_primary_that_steps_aside() {
    let primary = stock(ServerKind::System);
    let replica = replica_of(&primary, sound());
    let sentinel = Sentinel::of(&primary).down_after_ms(600_000).start();
    wait_state(&primary, "replicas_counted:1");
    wait_state(&primary, "replica_wait_state:ok");
    write_fenced(&primary);
    primary.kill9();
    primary.restart();
    let output = through(&sentinel).arg("doctor").output().unwrap();
    let report = String::from_utf8_lossy(&output.stdout);
    assert_eq!(output.status.code(), Some(1), "{report}");
    assert!(
        report.contains("for a replica to replace it") && report.contains("A primary steps aside"),
        "{report}"
    );
    assert_eq!(cmd!(replica.connect(), "GET", "{b}state").text(), "new");
}

#[test]
fn one_replica_under_sentinel() {
    let primary = sound().start();
    let replica = replica_of(&primary, sound().arg("replica-priority", "10"));
    let sentinels = watch(&primary, &[&replica], 3);
    let doctor = || through(&sentinels[0]);
    // The number of servers, the number of sentinels, and the priority.
    concludes(&finds(doctor(), &[]), UP_TO_DATE, &["failover"; 3]);

    send(sentinels[1].server(), "SENTINEL SET main quorum 1");
    assert!(finds(doctor(), &[("failover", primary.port())]).to_string().contains("a quorum of 1"));
    send(sentinels[1].server(), "SENTINEL SET main quorum 9");

    for server in [&replica, &primary] {
        set(server, WAIT, "0");
        let report = finds(doctor(), &[("failover", server.port())]);
        assert!(
            report.to_string().contains("set lockfence.replica-wait-ms -1 with CONFIG SET"),
            "{report:#}"
        );
        set(server, WAIT, "-1");
        wait_state(server, "replica_wait_ms:15000");
    }
    wait_state(&primary, "replicas_counted:1");
    wait_state(&primary, "replica_wait_state:ok");

    set(&primary, "appendonly", "no");
    finds(doctor(), &[]);
    write_fenced(&primary);
    finds(doctor(), &[("durability", primary.port())]);
}

#[test]
fn any_layout_passes_if_the_quorum_is_a_majority() {
    let primary = sound().start();
    let replicas = [(); 3].map(|()| replica_of(&primary, sound()));
    let sentinels = watch(&primary, &replicas.each_ref(), 5);
    // The number of servers, and the number of sentinels.
    concludes(&finds(through(&sentinels[0]), &[]), UP_TO_DATE, &["failover"; 2]);
    send(sentinels[1].server(), "SENTINEL SET main quorum 2");
    let report = finds(through(&sentinels[0]), &[("failover", primary.port())]);
    assert!(report.to_string().contains("send SENTINEL SET main quorum 3 to each sentinel"), "{report:#}");
    send(sentinels[1].server(), "SENTINEL SET main quorum 3");
    finds(through(&sentinels[0]), &[]);
}

#[test]
fn a_module_that_needs_no_witnesses_needs_a_sentinel_on_each_host() {
    let primary = sound().start();
    let replica = replica_of(&primary, sound());
    // The reply must keep its length.
    let hide = |_: &str, reply: &str| Some(reply.replace("sentinels_in_contact:", "SENTINELS_IN_CONTACT:"));
    let old = sound().start();
    set(&old, "replica-announce-port", &relay::to(&old, hide).to_string());
    old.replicate_from(&primary);
    let sentinels = watch(&primary, &[&replica, &old], 2);
    let report = finds(through(&sentinels[0]), &[("failover", primary.port())]);
    assert!(report.to_string().contains("has no sentinel of its own"), "{report:#}");
}

#[test]
fn sentinels_that_may_not_name_their_connections() {
    let primary = sound().start();
    let replica = replica_of(&primary, sound());
    send(&primary, "ACL SETUSER default -client|setname");
    let sentinels = watch(&primary, &[&replica], 3);
    wait_state(&primary, "sentinels_unrecognised:3");
    for doctor in [through(&sentinels[0]), lockfence([&primary])] {
        let report = finds(doctor, &[("failover", primary.port())]);
        assert!(report.to_string().contains("allow +client|setname"), "{report:#}");
    }
    send(&primary, "ACL SETUSER default +client|setname");
    sentinels.iter().for_each(|sentinel| send(sentinel.server(), "SENTINEL RESET main"));
    sentinels.iter().for_each(|sentinel| sentinel.wait_known(1, 2));
    wait_state(&primary, "sentinels_in_contact:3");
    finds(through(&sentinels[0]), &[]);

    let mut listener = primary.connect();
    cmd!(listener, "SUBSCRIBE", "__sentinel__:hello").no_err();
    wait_state(&primary, "sentinels_unrecognised:1");
    finds(through(&sentinels[0]), &[]);
}

#[test]
#[ignore = "long: make test-all"]
fn a_cluster_in_which_one_shard_has_no_replica() {
    let cluster = Cluster::builder(ServerKind::System).replicas(1).start();
    let (url, lone) = (cluster.node(0).url(), cluster.node(1));
    send(cluster.node(4), &format!("CLUSTER REPLICATE {}", cluster.id(0)));
    wait_state(cluster.node(0), "replicas_counted:2");
    wait_state(lone, "replica_wait_state:off");
    set(lone, "cluster-replica-validity-factor", "0");
    advises(&url, "notes", "set cluster-replica-validity-factor 10");
    set(cluster.node(2), WAIT, "0");
    advises(&url, "findings", "set lockfence.replica-wait-ms -1");
}
