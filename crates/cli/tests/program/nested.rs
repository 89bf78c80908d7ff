//! A `lockfence run` inside another.

use std::process::Command;

use lockfence_testkit::{Server, cmd};
use nix::sys::signal::Signal;

use crate::common::*;

/// Prints the name of each signal, and exits at USR1.
const JOB: &str = "for name in TERM HUP INT; do trap \"echo $name\" $name; done; trap 'exit 7' USR1
    turns=$(seq 3000); echo ready; for _ in $turns; do sleep 0.02; done 2>/dev/null";

/// The job under the locks `a`, `b` and `c`.
fn three_deep(server: &Server) -> Command {
    let line = format!("run -l a -- {PROGRAM} run -l b -- {PROGRAM} run -l c -- sh -c");
    let mut command = lockfence([server]);
    command.args(line.split(' ')).arg(JOB);
    command
}

#[test]
fn the_job_gets_each_signal_once() {
    let server = server();
    let run = start(&mut three_deep(&server));
    run.line();
    for _ in 0..5 {
        for (signal, name) in [(Signal::SIGTERM, "TERM"), (Signal::SIGHUP, "HUP"), (Signal::SIGINT, "INT")] {
            run.signal(signal);
            assert_eq!(run.line(), name);
        }
    }
    run.signal(Signal::SIGUSR1);
    assert_eq!(run.end().code(7).out, "");
}

#[test]
fn the_job_gets_a_signal_that_only_the_inner_run_ignores() {
    let server = server();
    let line = format!("run -l a -- nohup {PROGRAM} run -l b -- env --default-signal=HUP sh -c");
    let run = start(lockfence([&server]).args(line.split(' ')).arg(JOB));
    run.line();
    for (signal, name) in [(Signal::SIGHUP, "HUP"), (Signal::SIGTERM, "TERM")] {
        run.signal(signal);
        assert_eq!(run.line(), name);
    }
    run.signal(Signal::SIGUSR1);
    assert_eq!(run.end().code(7).out, "");
}

#[test]
fn the_job_gets_one_term_if_all_locks_are_lost() {
    let server = server();
    let run = start(&mut three_deep(&server));
    run.line();
    cmd!(server.connect(), "LOCK.BREAK", "a").no_err();
    assert_eq!(run.line(), "TERM");
    for lock in ["b", "c"] {
        cmd!(server.connect(), "LOCK.BREAK", lock).no_err();
    }
    assert_eq!(run.end().code(118).out, "");
}

#[test]
fn a_run_that_would_wait_forever_for_its_own_parent_fails() {
    let server = server();
    let lines = [
        "-l a -- RUN -q -l a",
        "-l b -- RUN -l between -- RUN -l b",
        "-l c -l d -- RUN -l free -l d",
        "-l e --shared -- RUN -l e",
    ];
    let runs = lines.map(|line| {
        let line = format!("run {line} echo ran").replace("RUN", &format!("{PROGRAM} run"));
        start(lockfence([&server]).args(line.split(' ')))
    });
    for run in runs {
        assert_eq!(run.end().code(125).says("is not reentrant").says("--wait 1h").out, "");
    }
    assert_eq!(end(lockfence([&server]).args(["ls", "--json"])).json()["locks"], serde_json::json!([]));
}

#[test]
fn a_job_can_queue_its_successor() {
    let server = server();
    for wait in ["", "--wait 1h"] {
        let script = format!("{PROGRAM} run -l lock {wait} echo ran & read x; true");
        let mut run = start(&mut run_sh([&server], "", &script));
        // If the server is slow, the usual message about the wait comes first.
        assert!((0..2).any(|_| run.message().contains("waiting for its own parent")));
        run.close_input();
        assert_eq!(run.line(), "ran");
        run.end().code(0);
    }
}

#[test]
fn a_successor_waits_for_the_minimum_hold_of_a_parent_that_has_ended() {
    let server = server();
    let parent = end(&mut run_sh([&server], "--hold-at-least 1h", "echo $LOCKFENCE_TOKEN"));
    let mut successor = run_sh([&server], "", "true");
    successor.env("LOCKFENCE_LOCK", "lock").env("LOCKFENCE_TOKEN", parent.code(0).out.trim());
    let message = start(&mut successor).message();
    assert!(message.contains("is held by finished:"), "{message}");
}

#[test]
fn a_reader_that_waits_for_another_lock_does_not_blame_its_parent() {
    let server = server();
    take(&server, "build7/secret");
    let line = format!("run --shared -l a -- {PROGRAM} run --shared -l a -l lock echo ran");
    let run = start(lockfence([&server]).args(line.split(' ')));
    assert!(run.message().ends_with("is held by build7: waiting"));
    cmd!(server.connect(), "LOCK.RELEASE", "lock", "build7/secret").no_err();
    run.end().code(0).prints("ran");
}

#[test]
fn variables_from_a_parent_that_has_ended_mean_nothing() {
    let server = server();
    take(&server, "build7/secret");
    let mut orphan = run_sh([&server], "", "true");
    let run = start(orphan.env("LOCKFENCE_LOCK", "lock").env("LOCKFENCE_TOKEN", "1"));
    assert_eq!(run.message(), "lockfence: lock \"lock\" is held by build7: waiting");
}
