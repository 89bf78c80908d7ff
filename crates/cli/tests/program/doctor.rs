//! `lockfence doctor` finds each fault that is planted, and nothing else.

use std::fs;
use std::process::Command;
use std::time::Duration;

use lockfence_testkit::{Proxy, Server, ServerBuilder, ServerKind, WallClock, cmd, wait_until};
use serde_json::Value;

use crate::common::*;

/// A server that is fit for a quorum.
pub(crate) fn sound() -> ServerBuilder {
    sound_of(ServerKind::System)
}

pub(crate) fn sound_of(kind: ServerKind) -> ServerBuilder {
    Server::builder(kind).arg("appendonly", "yes").arg("appendfsync", "always")
}

/// A server that saves nothing, and so has no lease file.
pub(crate) fn forgetful() -> Server {
    Server::builder(ServerKind::System).default_lease_file().start()
}

pub(crate) fn set(server: &Server, name: &str, value: &str) {
    cmd!(server.connect(), "CONFIG", "SET", name, value).ok();
}

/// A server rewrites its AOF after a full sync, and has a note meanwhile.
#[track_caller]
pub(crate) fn wait_aof(server: &Server) {
    wait_until(
        "the AOF",
        LONG,
        || server.info("persistence"),
        |info| info["aof_rewrite_in_progress"] == "0" && info["aof_rewrite_scheduled"] == "0",
    );
}

/// Asserts the findings, each as its check and its server's port.
#[track_caller]
pub(crate) fn finds(mut lockfence: Command, expected: &[(&str, u16)]) -> Value {
    let ended = end(lockfence.args(["doctor", "--json", "--node-timeout", "1m"]));
    let report = ended.code(i32::from(!expected.is_empty())).json();
    let findings = report["findings"].as_array().unwrap();
    assert_eq!(findings.len(), expected.len(), "{report:#}");
    for (finding, (check, port)) in findings.iter().zip(expected) {
        assert_eq!(finding["check"], *check, "{report:#}");
        assert!(finding["server"].as_str().unwrap().contains(&format!(":{port}")), "{report:#}");
        assert!(!finding["remedy"].as_str().unwrap().is_empty());
    }
    report
}

/// Asserts a part of the last sentence, and the checks that have a note.
#[track_caller]
pub(crate) fn concludes(report: &Value, risk: &str, notes: &[&str]) {
    assert!(report["risk"].as_str().unwrap().contains(risk), "{report:#}");
    let noted = Vec::from_iter(report["notes"].as_array().unwrap().iter().map(|note| &note["check"]));
    assert_eq!(noted, notes, "{report:#}");
}

#[test]
fn a_single_server_has_a_finding_only_if_a_crash_gives_a_second_holder() {
    let server = sound().start();
    let expected = format!(
        "program {0}, module {0}\n1 server, no findings\n\
         A crash loses no lock and no write, but locks stop until the server is back.\n",
        env!("CARGO_PKG_VERSION")
    );
    assert_eq!(end(lockfence([&server]).arg("doctor")).code(0).out, expected);
    set(&server, "appendfsync", "everysec");
    concludes(&finds(lockfence([&server]), &[]), "gives no lock a second holder", &["durability"]);
    set(&server, "lockfence.lease-file", "no");
    let report = finds(lockfence([&server]), &[("durability", server.port())]);
    concludes(&report, "and give a lock a second holder.", &[]);
    set(&server, "lockfence.quarantine-ms", "5000");
    concludes(&finds(lockfence([&server]), &[]), "if its TTL is longer than 5s", &["durability"]);
    cmd!(server.connect(), "ACL", "SETUSER", "default", "-config").ok();
    concludes(&finds(lockfence([&server]), &[]), "unknown", &[]);
    concludes(&finds(at("127.0.0.1:1"), &[("connection", 1)]), "unknown", &[]);
}

#[test]
fn a_quarantine_must_outlast_the_leases_of_a_quorum() {
    let servers = [sound().start(), sound().start(), forgetful()];
    let forgetful = &servers[2];
    set(forgetful, "lockfence.quarantine-ms", "30");
    concludes(&finds(lockfence(&servers), &[]), "if no TTL is longer than 30ms", &["durability"]);
    take(&servers[0], "build7/secret");
    for quarantine in ["30", "60000"] {
        set(forgetful, "lockfence.quarantine-ms", quarantine);
        let report = finds(lockfence(&servers), &[("durability", forgetful.port())]);
        concludes(&report, "Until the findings are fixed", &[]);
    }
    set(forgetful, "lockfence.quarantine-ms", "600000");
    concludes(&finds(lockfence(&servers), &[]), "no lock a second holder if no TTL is longer than 10m", &[]);
    cmd!(forgetful.connect(), "ACL", "SETUSER", "default", "-scan").ok();
    let report = finds(lockfence(&servers), &[]);
    assert!(report["not_checked"][0]["remedy"].as_str().unwrap().contains("+scan"), "{report:#}");
}

#[test]
fn a_replica_whose_clock_would_end_leases_in_a_failover() {
    let clock = WallClock::shifted_by(0);
    let (primary, replica) = (sound().start(), sound().wall_clock(&clock).start());
    replica.replicate_from(&primary);
    replica.wait_in_sync(&primary);
    concludes(&finds(lockfence([&primary]), &[]), "A failover can lose locks", &["failover"]);
    clock.set_shift(8);
    finds(lockfence([&primary]), &[("clock", replica.port())]);
    clock.set_shift(-8);
    concludes(&finds(lockfence([&primary]), &[]), "A failover can lose locks", &["failover", "clock"]);
}

#[test]
fn a_module_that_is_missing_or_has_another_version() {
    let bare = sound().without_module().start();
    finds(lockfence([&bare]), &[("module", bare.port())]);
    let mut module = fs::read(lockfence_testkit::module()).unwrap();
    let version = concat!(env!("CARGO_PKG_VERSION"), "\0").as_bytes();
    let at = module.windows(version.len()).position(|bytes| bytes == version).unwrap();
    module[at] = b'9';
    let file = bare.dir().join("other.so");
    fs::copy(lockfence_testkit::module(), &file).unwrap(); // for its mode
    fs::write(&file, module).unwrap();
    let other = sound().module(file).start();
    finds(lockfence([&other]), &[("version", other.port())]);
}

#[test]
fn replicas_are_checked_too() {
    let (primary, replica) = (sound().unix().start(), server());
    replica.replicate_from(&primary);
    replica.wait_in_sync(&primary);
    end(lockfence([&primary]).arg("doctor")).code(0).prints("2 servers, no findings\n");
    finds(lockfence([&replica]), &[("role", replica.port())]);
    set(&replica, "maxmemory-policy", "allkeys-lru");
    finds(at(primary.unix_path().to_str().unwrap()), &[("eviction", replica.port())]);
    end(lockfence([&primary]).arg("doctor")).code(1).prints("allkeys-lru").prints("\n  remedy: set");
    let mut conn = replica.connect();
    cmd!(conn, "CONFIG", "SET", "requirepass", "other").ok();
    assert_eq!(finds(lockfence([&primary]), &[])["not_checked"][0]["check"], "connection");
    cmd!(conn, "CONFIG", "SET", "requirepass", "").ok();
}

#[test]
fn a_quorum_needs_distinct_servers_that_forget_no_lease() {
    let servers = [(); 3].map(|()| sound().may_die().start());
    finds(lockfence(&servers), &[]);
    set(&servers[1], "appendfsync", "everysec");
    concludes(&finds(lockfence(&servers), &[]), "A crash gives no lock a second holder, and", &[]);
    set(&servers[1], "lockfence.lease-file", "no");
    finds(lockfence(&servers), &[("durability", servers[1].port())]);
    set(&servers[1], "lockfence.quarantine-ms", "30000");
    let proxy = Proxy::to(&servers[0]);
    finds(at(&[servers[0].url(), servers[1].url(), proxy.url()].join(",")), &[("duplicate", proxy.port())]);
    servers[2].kill9();
    finds(lockfence(&servers), &[("connection", servers[2].port())]);
}

#[test]
fn a_server_that_is_named_twice_has_its_findings_once() {
    let (twice, replica, other) = (sound().start(), sound().start(), sound().start());
    replica.replicate_from(&twice);
    replica.wait_in_sync(&twice);
    for server in [&twice, &replica] {
        set(server, "maxmemory-policy", "allkeys-lru");
    }
    let proxy = Proxy::to(&twice);
    let mut expected =
        [("eviction", twice.port()), ("eviction", replica.port()), ("duplicate", proxy.port())];
    finds(at(&[twice.url(), other.url(), proxy.url()].join(",")), &expected);
    expected[2] = ("role", replica.port());
    finds(lockfence([&twice, &other, &replica]), &expected);
}

#[test]
fn a_command_that_is_renamed_needs_no_permission() {
    let renamed = sound().config_line("rename-command CONFIG hidden").start();
    let servers = [sound().start(), sound().start(), renamed];
    let report = finds(lockfence(&servers), &[]);
    assert_eq!(report["not_checked"][0]["check"], "durability");
    assert!(report["not_checked"][0]["remedy"].as_str().unwrap().contains("renamed"), "{report:#}");
}

#[test]
fn clocks_that_are_apart_and_the_tokens_that_they_leave() {
    let clocks = [-9, 0, 9].map(WallClock::shifted_by);
    let servers = clocks.each_ref().map(|clock| sound().wall_clock(clock).start());
    let (last, port) = (&servers[2], servers[2].port());
    finds(lockfence(&servers), &[("clock", port)]);
    clocks[2].set_shift(3600);
    finds(lockfence([last]), &[("clock", port)]);
    take(last, "build7/secret");
    clocks[2].set_shift(0);
    let report = finds(lockfence(&servers), &[("tokens", port)]);
    assert!(report.to_string().contains("count in a quorum"));
    concludes(&report, "locks can stop although most servers are up", &[]);
    assert!(finds(lockfence([last]), &[("tokens", port)]).to_string().contains("MIGRATE cannot"));
    clocks[2].set_shift(-3600);
    finds(lockfence(&servers), &[("clock", port), ("tokens", port)]);
}

#[test]
fn a_change_that_could_not_be_applied() {
    let server =
        sound().file("appendonly.aof", b"*3\r\n$6\r\nLF.LOG\r\n$1\r\nx\r\n$1\r\n\xff\r\n".to_vec()).start();
    finds(lockfence([&server]), &[("incomplete", server.port())]);
}

#[test]
#[ignore = "long: make test-all"]
fn a_default_user_that_cannot_replay_the_aof() {
    let builder = Server::builder(ServerKind::Redis74).arg("appendonly", "yes");
    let server = builder.config_line("user default on nopass ~* +@all -@write").start();
    wait_until(
        "the warning",
        Duration::from_secs(30),
        || server.log(),
        |log| log.contains("may skip transactions"),
    );
    finds(lockfence([&server]), &[("aof", server.port())]);
}

#[test]
fn what_the_user_may_not_see_is_not_checked() {
    let servers = [sound().start(), sound().start(), server()];
    for (rights, check, remedy) in [("+info", "durability", "+config|get"), ("-info", "eviction", "+info")] {
        cmd!(servers[2].connect(), "ACL", "SETUSER", "ann", "on", ">secret", rights).ok();
        let urls = [servers[0].url(), servers[1].url(), servers[2].url().replace("://", "://ann:secret@")];
        end(at(&urls.join(",")).arg("doctor"))
            .code(0)
            .prints(&format!("{check}: not checked"))
            .prints(remedy);
    }
}

#[test]
fn a_quorum_of_two_gets_a_note() {
    let servers = [sound().start(), sound().start()];
    concludes(&finds(lockfence(&servers), &[]), "locks stop while either server is down", &["quorum"]);
}
