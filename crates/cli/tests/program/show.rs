//! `lockfence ls`, `info`, `watch` and `break`.

use std::time::{Duration, Instant};

use lockfence_testkit::{Server, ServerKind, cmd, send, wait_until};
use nix::sys::signal::Signal;
use serde_json::{Value, json};

use crate::common::*;
use crate::relay;

fn table(servers: &[Server], args: &str) -> Vec<String> {
    let ended = end(lockfence(servers).args(args.split(' ')));
    ended.out.lines().map(str::to_owned).collect()
}

#[test]
fn ls_lists_a_stand_in_after_a_crash() {
    let servers = [Server::builder(ServerKind::System).default_lease_file().arg("save", "3600 1").start()];
    take(&servers[0], "build7/secret");
    servers[0].kill9();
    servers[0].restart();
    let lines = table(&servers, "ls");
    assert_eq!(cells(&lines[1])[..4], ["lock", "held", "exclusive", "stand-in"], "{lines:?}");
}

#[test]
fn ls_names_the_holders() {
    let servers = [server()];
    let mut conn = servers[0].connect();
    cmd!(conn, "LOCK.ACQUIRE", "job:1", "build7/secret", 90_500).no_err();
    cmd!(conn, "LOCK.ACQUIRE", "job:2", "anonymous", 600_000, "SHARED").no_err();
    cmd!(conn, "LOCK.ACQUIRE", "job:2", "another", 600_000, "SHARED").no_err();
    cmd!(conn, "LOCK.ACQUIRE", "old", "build7/secret", 600_000).no_err();
    cmd!(conn, "LOCK.RELEASE", "old", "build7/secret").no_err();
    let lines = table(&servers, "ls");
    assert_eq!(cells(&lines[0]), ["LOCK", "STATE", "MODE", "HOLDER", "HELD", "LEFT", "WAITERS"]);
    assert_eq!(cells(&lines[1])[..4], ["job:1", "held", "exclusive", "build7"]);
    assert!(cells(&lines[1])[5].starts_with("1m "), "{lines:?}");
    assert_eq!(cells(&lines[2])[..4], ["job:2", "held", "shared", "an…us +1"]);
    assert_eq!((lines.len(), table(&servers, "ls *2").len()), (3, 2));

    let list = end(lockfence(&servers).args(["ls", "--json"]));
    let lock = &serde_json::from_str::<Value>(&list.out).unwrap()["locks"][0];
    let lease = &lock["holders"][0];
    assert_eq!(
        (&lock["name"], &lock["state"], &lock["waiters"]),
        (&json!("job:1"), &json!("held"), &json!(0))
    );
    assert_eq!((&lease["holder"], &lease["owner"]), (&json!("build7"), &json!("build7/secret")));
    assert_eq!(lease["token"].as_u64().unwrap(), info(&servers[0], "job:1").field("token").token());
}

#[test]
fn names_cannot_control_the_terminal() {
    let servers = [server()];
    cmd!(servers[0].connect(), "LOCK.ACQUIRE", b"a\x1b[2J\n\xff", b"b\x1b[2J/secret", 600_000).no_err();
    let lines = table(&servers, "ls");
    let row = cells(&lines[1]);
    assert_eq!((row[0], row[3]), (r"a\x1b[2J\x0a\xff", r"b\u{1b}[2J"));
}

#[test]
fn info_lists_holders_and_waiters() {
    let servers = [server()];
    end(lockfence(&servers).args(["info", "lock"])).code(1).prints("free");
    take(&servers[0], "build7/secret");
    let mut waiter = servers[0].connect();
    send!(waiter, "LOCK.ACQUIRE", "lock", "build8/secret", 1000, "WAIT", 0);
    wait_waiters(&servers[0], 1);
    end(lockfence(&servers).args(["info", "lock"])).code(0);
    let lines = table(&servers, "info lock");
    let row = |heading| {
        cells(&lines[lines.iter().position(|line| line.starts_with(heading)).unwrap() + 1]).join(" ")
    };
    assert!(
        row("HOLDER").starts_with("build7 ") && row("WAITER").starts_with("build8 exclusive "),
        "{lines:?}"
    );
}

#[test]
fn watch_puts_contended_locks_first_and_json_lists_their_waiters() {
    let servers = [server()];
    cmd!(servers[0].connect(), "LOCK.ACQUIRE", "calm", "build6/secret", 600_000).no_err();
    take(&servers[0], "build7/secret");
    let _waiters = [(1, "zoe/secret"), (2, "ann/secret")].map(|(place, owner)| {
        let mut waiter = servers[0].connect();
        send!(waiter, "LOCK.ACQUIRE", "lock", owner, 1000, "WAIT", 0);
        wait_waiters(&servers[0], place);
        waiter
    });
    assert!(table(&servers, "ls")[1].starts_with("calm "));
    assert!(table(&servers, "watch --count 1")[1].starts_with("lock "));
    let waiters = &end(lockfence(&servers).args(["info", "lock", "--json"])).json()["waiter_list"];
    assert_eq!([&waiters[0]["waiter"], &waiters[1]["waiter"]], ["zoe", "ann"]);
}

#[test]
fn holders_that_are_not_listed_are_counted() {
    let server = server();
    let mut conn = server.connect();
    for reader in 0..150 {
        cmd!(conn, "LOCK.ACQUIRE", "lock", format!("reader/{reader}"), 600_000, "SHARED").no_err();
    }
    end(lockfence([&server]).arg("ls")).prints("reader +149");
}

#[test]
fn a_quorum_is_shown_as_one() {
    let servers = three();
    let run = start(&mut run_sh(&servers, "--name me", "echo ready; read x"));
    run.line();
    cmd!(servers[0].connect(), "LOCK.ACQUIRE", "stray", "else/secret", 600_000).no_err();
    wait_until("the lock at all servers", LONG, || servers.iter().any(is_free), |free| !free);
    let lines = table(&servers, "ls");
    assert_eq!((cells(&lines[1])[3], cells(&lines[1])[7]), ("me", "3/3"));
    assert_eq!((cells(&lines[2])[1], cells(&lines[2])[7]), ("partly", "1/3"));
    servers[2].kill9();
    let ls = end(lockfence(&servers).arg("ls"));
    ls.code(0).prints("2/3").says(&format!("no answer from 127.0.0.1:{}", servers[2].port()));
    servers[1].pause();
    let begin = Instant::now();
    end(lockfence(&servers).arg("ls")).code(119).says("too few servers answered");
    assert!(begin.elapsed() < Duration::from_secs(3), "{:?}", begin.elapsed());
    servers[1].resume();
}

#[test]
fn a_break_without_a_confirmed_reply_may_or_may_not_have_run() {
    let server = server();
    let unconfirmed = relay::to(&server, |requests, reply| {
        let error = "-UNCONFIRMED the replicas have not confirmed this command\r\n";
        Some(if requests.contains("LOCK.BREAK") { error } else { reply }.to_owned())
    });
    let lost =
        relay::to(&server, |requests, reply| (!requests.contains("LOCK.BREAK")).then(|| reply.to_owned()));
    let break_at =
        |port: u16| end(at(&format!("127.0.0.1:{port}")).args(["break", "lock", "--yes", "--json"]));
    for port in [unconfirmed, lost] {
        take(&server, "build7/secret");
        let printed = break_at(port).code(119).says("may or may not have run").json();
        assert!(printed["nodes"][0]["ended"].is_null() && is_free(&server), "{printed}");
    }
    take(&server, "build7/secret");
    server.config_set("min-replicas-to-write", "1");
    assert!(!break_at(server.port()).code(119).says("NOREPLICAS").err.contains("may not have run"));
    assert!(!is_free(&server));
}

#[test]
fn break_takes_the_lock_from_its_holder() {
    let server = server();
    take(&server, "build7/secret");
    end(lockfence([&server]).args(["break", "lock"])).code(125).says("--yes");
    let mut command = lockfence([&server]);
    end(command.args(["break", "lock", "--yes"]))
        .code(0)
        .prints("taken from build7, which may still be working for up to 9m ");
    assert!(is_free(&server));
    end(&mut command).code(1).says("nobody holds \"lock\"");
}

#[test]
fn watch_repeats_the_list() {
    let server = server();
    let watch = start(lockfence([&server]).args(["watch", "--interval", "20ms"]));
    assert!(watch.line().starts_with("LOCK"));
    take(&server, "build7/secret");
    wait_until("the lock", LONG, || watch.line(), |line| line.contains("build7"));
    watch.signal(Signal::SIGINT);
    watch.end().code(130);
}

#[test]
fn options_for_servers_stand_before_or_after_the_command() {
    let server = server();
    let url = server.url();
    end(at("redis://127.0.0.1:1").args(["--node", &url, "ls"])).code(0);
    end(at("redis://127.0.0.1:1").args(["ls", "--node", &url])).code(0);
}

#[test]
fn a_reader_may_close_the_pipe() {
    let server = server();
    let script = format!("{PROGRAM} watch --interval 10ms | head -1; echo ${{PIPESTATUS[0]}}");
    let ended = end(with_usual_signals("bash").env("LOCKFENCE_NODES", server.url()).args(["-c", &script]));
    assert!(ended.out.ends_with("\n0\n") && ended.err.is_empty(), "{ended:?}");
}

#[test]
fn a_lease_that_depends_on_a_silent_server_is_neither_held_nor_free() {
    let servers = three();
    let token = cmd!(servers[0].connect(), "LOCK.ACQUIRE", "lock", "build7/secret", 600_000).token();
    servers[1].kill9();
    assert_eq!(end(lockfence(&servers).args(["info", "lock", "--json"])).code(0).json()["state"], "partly");
    assert_eq!(cells(&table(&servers, "ls")[1])[1], "partly");
    let mut child = run_sh(&servers, "--wait 1500ms", "true");
    let ended = end(child.env("LOCKFENCE_LOCK", "lock").env("LOCKFENCE_TOKEN", token.to_string()));
    assert!(!ended.code(117).err.contains("build7") && !ended.err.contains("parent"), "{ended:?}");
}
