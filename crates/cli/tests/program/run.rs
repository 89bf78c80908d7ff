//! `lockfence run`: who gets the lock, and what the command finds.

use std::fs;

use lockfence_testkit::{PortLease, Server, ServerKind, cmd, on_servers_with, server_tests};
use nix::sys::signal::Signal;

use crate::common::*;

server_tests! {
    fn a_command_holds_the_lock_while_it_runs(kind: ServerKind) {
        let server = Server::start(kind);
        let run = start(&mut run_sh([&server], "", "echo $LOCKFENCE_LOCK $LOCKFENCE_TOKEN $$; read x; exit 7"));
        let line = run.line();
        let held = info(&server, "lock");
        assert!(line.starts_with(&format!("lock {} ", held.field("token").text())), "{line}");
        run.end().code(7);
        assert!(is_free(&server));
    }
}

#[test]
fn commands_wait_for_each_other() {
    let server = server();
    let folder = tempfile::tempdir().unwrap();
    let script = "mkdir inside && echo $LOCKFENCE_TOKEN >>tokens && sleep 0.05 && rmdir inside";
    let runs = [(); 6].map(|()| start(run_sh([&server], "", script).current_dir(&folder)));
    for run in runs {
        run.end().code(0);
    }
    let tokens = fs::read_to_string(folder.path().join("tokens")).unwrap();
    let tokens: Vec<u64> = tokens.lines().map(|token| token.parse().unwrap()).collect();
    assert!(tokens.len() == 6 && tokens.is_sorted_by(|one, next| one < next), "{tokens:?}");
}

#[test]
fn a_release_that_the_server_refuses_is_reported() {
    let server = server();
    let script = format!("redis-cli -p {} config set min-replicas-to-write 1", server.port());
    end(&mut run_sh([&server], "", &script)).code(0).says("\"lock\" was not released for certain");
}

#[test]
fn a_command_that_waits_says_who_holds_the_lock() {
    let server = server();
    take(&server, "build7/secret");
    let run = start(&mut run_sh([&server], "", "echo ran"));
    assert_eq!(run.message(), "lockfence: lock \"lock\" is held by build7: waiting");
    cmd!(server.connect(), "LOCK.RELEASE", "lock", "build7/secret").no_err();
    run.end().code(0).prints("ran");
}

#[test]
fn a_command_that_waits_says_why_the_server_refuses() {
    let server = server();
    cmd!(server.connect(), "CONFIG", "SET", "min-replicas-to-write", 1).ok();
    let run = start(&mut run_sh([&server], "", "echo ran"));
    assert!(run.message().contains("is not available yet"));
    cmd!(server.connect(), "CONFIG", "SET", "min-replicas-to-write", 0).ok();
    run.end().code(0).prints("ran").says("NOREPLICAS");
}

#[test]
fn a_command_that_does_not_wait_gives_up() {
    let server = server();
    take(&server, "build7/secret");
    end(&mut run_sh([&server], "--no-wait", "echo ran")).code(117).says("\"lock\" is held by build7\n");
    end(&mut run_sh([&server], "--wait 0.2", "echo ran")).code(117).says("\"lock\" is held by build7\n");
    let quiet = end(&mut run_sh([&server], "-n -q -E 0", "echo ran"));
    assert_eq!((quiet.code, quiet.out.as_str(), quiet.err.as_str()), (0, "", ""));
    wait_waiters(&server, 0);
}

#[test]
fn a_signal_ends_the_waiting() {
    let server = server();
    take(&server, "alice");
    for (signal, code) in [(Signal::SIGINT, 130), (Signal::SIGTERM, 143)] {
        let run = start(&mut run_sh([&server], "", "echo ran"));
        wait_waiters(&server, 1);
        run.signal(signal);
        assert_eq!(run.end().code(code).out, "");
        wait_waiters(&server, 0);
    }
}

#[test]
fn signals_reach_the_command() {
    let server = server();
    let script = "trap 'echo USR1' USR1; trap 'echo HUP' HUP; trap 'echo TERM; exit 9' TERM
        sh -c 'echo $$; exec sleep 600' & while :; do sleep 0.02; done";
    let run = start(&mut run_sh([&server], "", script));
    let child = run.line();
    for (signal, name) in [(Signal::SIGUSR1, "USR1"), (Signal::SIGHUP, "HUP"), (Signal::SIGTERM, "TERM")] {
        run.signal(signal);
        assert_eq!(run.line(), name);
    }
    wait_gone(&child);
    run.end().code(9);
    assert!(is_free(&server));
}

#[test]
fn a_signal_that_nohup_ignores_stays_ignored() {
    let server = server();
    let mut nohup = with_usual_signals("sh");
    nohup.env("LOCKFENCE_NODES", server.url());
    let run = start(nohup.args([
        "-c",
        "trap '' HUP; exec $0 run -l lock -- sh -c 'echo ready; read x; echo done'",
        PROGRAM,
    ]));
    run.line();
    run.signal(Signal::SIGHUP);
    run.end().code(0).prints("done");
}

/// A parent that reads its signals from a `signalfd` blocks them, and its children inherit that.
#[test]
fn the_end_of_the_command_is_noticed_if_the_parent_blocks_signals() {
    let server = server();
    let mut blocking = with_usual_signals("env");
    blocking.env("LOCKFENCE_NODES", server.url()).args(["--block-signal", PROGRAM]);
    let run = start(blocking.args(["run", "-l", "lock", "--", "sh", "-c", "echo ready; read x; exit 7"]));
    run.line();
    run.end().code(7);
    assert!(is_free(&server));
}

#[test]
fn readers_share_a_lock_and_a_limit_counts_its_holders() {
    let server = server();
    for (options, third) in [("-n --shared", 0), ("-n --limit 2", 117)] {
        let holders = [(); 2].map(|()| start(&mut run_sh([&server], options, "echo ready; read x")));
        holders.iter().for_each(|run| drop(run.line()));
        end(&mut run_sh([&server], options, "true")).code(third);
        end(&mut run_sh([&server], "-n", "true")).code(117);
        holders.into_iter().for_each(|run| drop(run.end()));
    }
}

#[test]
#[ignore = "long: make test-all"]
fn replicas_and_the_disk_can_vouch_for_the_lock() {
    // WAITAOF came with Redis 7.2.
    on_servers_with(
        |kind| kind.redis_at_least(7, 2),
        |kind| {
            let primary = Server::builder(kind).arg("appendonly", "yes").start();
            end(&mut run_sh([&primary], "--min-replicas 1", "echo ran"))
                .code(119)
                .says("acknowledged by 0 of 1 replicas");
            let replica = Server::start(kind);
            replica.replicate_from(&primary);
            replica.wait_in_sync(&primary);
            end(&mut run_sh([&primary], "--min-replicas 1 --fsync", "echo ran")).code(0).prints("ran");
            assert!(is_free(&primary));
        },
    );
}

#[test]
fn a_quorum_works_without_one_of_its_servers() {
    let servers = three();
    // A wait for the missing server would outlast the test. Each run has its own lock: a slow server may miss a release.
    let runs = |lock: &str| {
        let args = format!("run -l {lock} --ttl 1h --node-timeout 10m echo ran");
        end(lockfence(&servers).args(args.split(' '))).code(0).prints("ran");
    };
    for server in &servers {
        server.pause();
        runs(&server.port().to_string());
        server.resume();
    }
    servers[0].kill9();
    runs("other");
    servers[1].kill9();
    end(&mut run_sh(&servers, "-n", "echo ran")).code(119).says(&format!("127.0.0.1:{}", servers[0].port()));
}

#[test]
fn certificates_come_from_files() {
    let identity = rcgen::generate_simple_self_signed(["localhost".to_owned()]).unwrap();
    let folder = tempfile::tempdir().unwrap();
    let (certificate, key) = (folder.path().join("cert.pem"), folder.path().join("key.pem"));
    fs::write(&certificate, identity.cert.pem()).unwrap();
    fs::write(&key, identity.signing_key.serialize_pem()).unwrap();
    let port = PortLease::take();
    let _server = Server::builder(ServerKind::System)
        .arg("tls-port", port.port())
        .arg("tls-cert-file", certificate.to_str().unwrap())
        .arg("tls-key-file", key.to_str().unwrap())
        .arg("tls-ca-cert-file", certificate.to_str().unwrap())
        .start();
    let url = format!("rediss://localhost:{}", port.port());
    let mut ls = at(&url);
    ls.args(["ls", "--node-timeout", "1m"])
        .arg("--tls-ca")
        .arg(&certificate)
        .arg("--tls-cert")
        .arg(&certificate)
        .arg("--tls-key")
        .arg(&key);
    end(&mut ls).code(0);
    end(at(&url).args(["ls", "--node-timeout", "1m"])).code(119).says("--tls-ca");
}
