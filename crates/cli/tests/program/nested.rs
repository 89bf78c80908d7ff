//! A `lockfence run` inside another.

use std::process::Command;

use lockfence_testkit::{Server, cmd};
use nix::sys::signal::Signal;

use crate::common::*;

/// Prints the name of each signal, and exits at USR1.
const JOB: &str = "for name in TERM HUP INT; do trap \"echo $name\" $name; done; trap 'exit 7' USR1
    echo ready; for _ in $(seq 3000); do sleep 0.02; done 2>/dev/null";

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
