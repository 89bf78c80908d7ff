//! A standard error output that nobody reads delays no command, release or signal.

use std::io::{BufRead as _, BufReader, Write as _};
use std::os::fd::OwnedFd;
use std::os::unix::net::UnixStream;
use std::process::Command;

use lockfence_testkit::{cmd, wait_until};
use nix::sys::signal::Signal;

use crate::common::*;

/// Starts the program with a log that is full of empty lines, and returns the log's other end.
fn with_full_log(mut command: Command) -> (Running, UnixStream) {
    let (mut log, reader) = UnixStream::pair().unwrap();
    log.set_nonblocking(true).unwrap();
    assert!((0..100_000).any(|_| log.write(&[b'\n'; 1024]).is_err()));
    log.set_nonblocking(false).unwrap();
    reader.set_read_timeout(Some(LONG)).unwrap();
    (start_with_errors_to(&mut command, OwnedFd::from(log).into()), reader)
}

#[test]
fn a_standby_takes_over_and_releases_and_no_message_is_lost() {
    let server = server();
    take(&server, "build7/secret");
    let (run, log) = with_full_log(run_sh([&server], "--verbose", "echo ran"));
    wait_waiters(&server, 1);
    cmd!(server.connect(), "LOCK.RELEASE", "lock", "build7/secret").no_err();
    assert_eq!(run.line(), "ran");
    wait_until("the release", LONG, || is_free(&server), |free| *free);
    assert!(BufReader::new(log).lines().map(Result::unwrap).last().unwrap().ends_with("is released"));
    run.end().code(0);
}

#[test]
fn a_signal_ends_a_standby_and_a_holder() {
    let server = server();
    let begin = || with_full_log(run_sh([&server], "--verbose", "echo $$; exec sleep 600"));
    let (holder, _log) = begin();
    holder.line();
    let (standby, _log) = begin();
    wait_waiters(&server, 1);
    for run in [standby, holder] {
        run.signal(Signal::SIGTERM);
        run.end().code(143);
    }
    assert!(is_free(&server));
}

#[test]
fn a_loss_stops_the_command_and_frees_the_last_lease() {
    let servers = three();
    let (run, _log) = with_full_log(run_sh(&servers, "--ttl 10m --verbose", "echo $$; exec sleep 600"));
    let command = run.line();
    crate::lost::take_two_of(&servers);
    wait_gone(&command);
    wait_until("the release", LONG, || is_free(&servers[2]), |free| *free);
    run.signal(Signal::SIGTERM);
    run.end().code(118);
}
