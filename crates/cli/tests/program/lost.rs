//! A lock that is lost: the command and everything it started are stopped.

use lockfence_testkit::{Proxy, Server, ServerKind, cmd, wait_until};

use crate::common::*;

/// Prints its number and does not react to TERM.
const STUBBORN: &str = "sh -c 'trap \"\" TERM; echo $$; while :; do sleep 0.02; done'";

/// Leaves the holder only its lease on the last server.
pub(crate) fn take_two_of(servers: &[Server; 3]) {
    wait_until("the lock at all servers", LONG, || servers.iter().any(is_free), |free| !free);
    let script =
        "redis.call('LOCK.BREAK', KEYS[1]) redis.call('LOCK.ACQUIRE', KEYS[1], 'build8/secret', 600000)";
    for server in &servers[..2] {
        cmd!(server.connect(), "EVAL", script, 1, "lock").no_err();
    }
}

#[test]
fn the_last_lease_stays_until_all_processes_have_ended() {
    let servers = three();
    let script = format!("{} & wait", slow_worker(&servers[2]));
    let run = start(&mut run_sh(&servers, "--ttl 10m --grace 1m", &script));
    run.line();
    take_two_of(&servers);
    run.end().code(118).prints("stopped while held");
    assert!(is_free(&servers[2]));
}

#[test]
#[ignore = "long: make test-all"]
fn the_default_grace_ends_before_the_last_lease_of_a_lost_lock() {
    let servers = three();
    let run = start(&mut run_sh(&servers, "--ttl 4s", &format!("exec {STUBBORN}")));
    let command = run.line();
    take_two_of(&servers);
    end(&mut run_sh([&servers[2]], "", &format!("test ! -e /proc/{command}"))).code(0);
    run.end().code(118);
}

#[test]
#[ignore = "long: make test-all"]
fn a_loss_shortens_the_grace_of_max_hold() {
    let server = server();
    let proxy = Proxy::to(&server);
    let script = "trap 'echo $$' TERM; for _ in $(seq 600); do sleep 0.1; done";
    let run =
        start(at(&proxy.url()).args("run -l lock --ttl 4s --max-hold 15s -- sh -c".split(' ')).arg(script));
    let command = run.line();
    proxy.black_hole();
    end(&mut run_sh([&server], "", &format!("test ! -e /proc/{command}"))).code(0);
    run.end().code(118);
}

#[test]
#[ignore = "long: make test-all"]
fn a_lock_that_is_renewed_after_all_is_not_called_lost() {
    let server = server();
    let run = start(&mut run_sh([&server], "--ttl 9s", "echo $$; exec sleep 600"));
    let command = run.line();
    server.pause();
    wait_gone(&command);
    server.resume();
    run.end().code(118).says("\"lock\" could not be renewed in time, and the command was stopped");
}

#[test]
fn a_lock_that_is_taken_stops_everything_that_the_command_started() {
    let server = server();
    let run = start(&mut run_sh([&server], "--ttl 6s --grace 300ms", &format!("{STUBBORN} & wait")));
    let child = run.line();
    cmd!(server.connect(), "LOCK.BREAK", "lock").no_err();
    take(&server, "build8/secret");
    run.end()
        .code(118)
        .says("lock \"lock\" was lost, and the command was stopped: the server no longer has its lease");
    wait_gone(&child);
}

#[test]
#[ignore = "long: make test-all"]
fn the_command_has_ended_when_the_lease_expires() {
    let server = server();
    let proxy = Proxy::to(&server);
    let run = start(
        at(&proxy.url())
            .args("run -l lock --ttl 9s --grace 3s -- sh -c".split(' '))
            .arg("echo $$; exec sleep 600"),
    );
    let command = run.line();
    proxy.black_hole();
    wait_gone(&command);
    assert!(!is_free(&server), "another client could have the lock already");
    run.end().code(118).says(&format!("127.0.0.1:{}", proxy.port()));
}

#[test]
fn a_lock_that_was_lost_before_the_command_ended_is_reported() {
    let server = server();
    let run = start(&mut run_sh([&server], "--ttl 10m --quiet", "echo ready; read x"));
    run.line();
    cmd!(server.connect(), "LOCK.BREAK", "lock").no_err();
    run.end().code(118).says("lock \"lock\" was lost");
}

#[test]
fn max_hold_kills_the_work_before_it_releases_the_lock() {
    let server = server();
    let run =
        start(&mut run_sh([&server], "--max-hold 3s --grace 1h --ttl 3h", &format!("{STUBBORN} & wait")));
    let worker = run.line();
    end(&mut run_sh([&server], "", &format!("test ! -e /proc/{worker}"))).code(0);
    run.end().code(118).says("--max-hold");
}

#[test]
fn a_loss_that_shows_at_the_release_stops_background_jobs() {
    let server = server();
    let script = format!("sleep 600 & echo $!; {PROGRAM} break --yes lock >/dev/null");
    wait_gone(end(&mut run_sh([&server], "", &script)).code(118).out.trim());
}

#[test]
#[ignore = "long: make test-all"]
fn the_default_grace_ends_before_a_short_lease() {
    let server = server();
    let proxy = Proxy::to(&server);
    let run = start(
        at(&proxy.url()).args("run -l lock --ttl 9s -- sh -c".split(' ')).arg(format!("exec {STUBBORN}")),
    );
    let command = run.line();
    proxy.black_hole();
    end(&mut run_sh([&server], "", &format!("test ! -e /proc/{command}"))).code(0);
    assert!(!run.end().code(118).err.contains("warning"));
}

#[test]
fn a_grace_that_would_outlast_the_lease_is_refused_with_values_that_fit() {
    let server = server();
    for (options, ttl, grace) in [
        ("--grace 11s", "--grace 11s --ttl 33s", "--grace 10s"),
        ("--ttl 10s --grace 45s", "--grace 45s --ttl 2m15s", "--ttl 10s --grace 3s333ms"),
    ] {
        let refused = end(&mut run_sh([&server], &format!("{options} -q -E 0"), "echo ran"));
        assert_eq!(refused.code(125).out, "");
        for fitting in [ttl, grace] {
            refused.says(&fitting[fitting.rfind("--").unwrap()..]);
            assert_eq!(end(&mut run_sh([&server], fitting, "true")).code(0).err, "", "{fitting}");
        }
    }
    assert_eq!(end(&mut run_sh([&server], "--ttl 14s", "true")).code(0).err, "");
}

#[test]
fn after_a_crash_only_the_library_names_a_cause() {
    let server = Server::builder(ServerKind::System).may_die().start();
    let run = start(&mut run_sh([&server], "--ttl 1h", "echo ready; read x; true"));
    run.line();
    server.kill9();
    server.restart();
    let ended = run.end();
    let own_words = ended.code(118).err.lines().last().unwrap().split(": ").nth(1);
    assert_eq!(own_words, Some("lock \"lock\" was lost before the command ended"), "{ended:?}");
}
