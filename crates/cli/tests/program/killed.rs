//! SIGKILL to `lockfence run` leaves no process of the work behind.

use std::os::unix::process::CommandExt as _;

use lockfence_testkit::wait_until;
use nix::sys::signal::{Signal, kill, killpg};
use nix::unistd::Pid;

use crate::common::*;

/// Prints five PIDs: of itself, and of workers that ignore TERM and leave their environment, group, session or parent.
const JOB: &str = r#"export WORKER='trap "" TERM; echo $$; exec sleep 100'
    sh -c "$WORKER" &
    env -i sh -c "$WORKER" &
    timeout 1h sh -c "$WORKER" &
    (setsid sh -c "$WORKER" &)
    echo $$; wait"#;

/// The lease of an hour cannot end while a test waits for the workers.
fn assert_all_end(between: &str, kill_it: impl Fn(Pid)) {
    let server = server();
    let mut command = lockfence([&server]);
    command.args(format!("run -l lock --ttl 1h -- {between} sh -c").split_whitespace()).arg(JOB);
    let run = start(command.process_group(0));
    let workers = [(); 5].map(|()| run.line());
    let keeper = only_child(run.pid());
    kill_it(run.pid());
    workers.iter().for_each(|worker| wait_gone(worker));
    wait_gone(&keeper.to_string());
    run.end().code(137);
}

/// Waits until the process has exactly so many children.
fn all_children<const N: usize>(parent: Pid) -> [Pid; N] {
    wait_until("its children", LONG, || children(parent), |found| found.len() == N).try_into().unwrap()
}

fn only_child(parent: Pid) -> Pid {
    all_children::<1>(parent)[0]
}

#[test]
fn the_workers_end_with_lockfence() {
    assert_all_end("", |run| kill(run, Signal::SIGKILL).unwrap());
}

#[test]
fn the_workers_end_with_the_process_group() {
    assert_all_end("", |run| killpg(run, Signal::SIGKILL).unwrap());
}

#[test]
fn the_workers_of_a_nested_run_end_with_the_outer_one() {
    assert_all_end(&format!("{PROGRAM} run -l inner --"), |run| kill(run, Signal::SIGKILL).unwrap());
}

#[test]
fn workers_that_are_still_stopping_end_with_lockfence() {
    let server = server();
    let run = start(&mut run_sh([&server], "", "sh -c 'trap \"\" TERM; echo $$; exec sleep 100' & wait"));
    let worker = run.line();
    run.signal(Signal::SIGTERM);
    assert!(run.message().ends_with(&format!("is kept until these processes have ended: {worker}")));
    run.signal(Signal::SIGKILL);
    wait_gone(&worker);
}

#[test]
fn a_run_that_ends_while_it_waits_leaves_nothing_behind() {
    let server = server();
    take(&server, "build7/secret");
    for signal in [Signal::SIGKILL, Signal::SIGTERM] {
        let run = start(&mut run_sh([&server], "", "echo ran"));
        wait_waiters(&server, 1);
        let keeper = only_child(run.pid());
        let [command, witness] = all_children(keeper);
        run.signal(signal);
        [keeper, command, witness].iter().for_each(|process| wait_gone(&process.to_string()));
        assert_eq!(run.end().out, "");
        wait_waiters(&server, 0);
    }
}

#[test]
fn a_killed_keeper_counts_as_a_killed_command() {
    let server = server();
    let run = start(&mut run_sh([&server], "", "sleep 100 & echo $!; wait"));
    let worker = run.line();
    kill(only_child(run.pid()), Signal::SIGKILL).unwrap();
    assert!(run.message().ends_with(&format!("is kept until these processes have ended: {worker}")));
    run.signal(Signal::SIGTERM);
    run.end().code(137);
    assert!(is_free(&server));
}

/// The outer run adopts what the inner one leaves, as the first process of a container does.
#[test]
fn a_run_leaves_no_process_for_others_to_reap() {
    let server = server();
    for inner in ["-l inner true", "-l inner ./missing", "-l lock --no-wait true"] {
        // A stopped keeper does not reap.
        let script = format!("echo ready; read x; {PROGRAM} run {inner}; echo $$; exec sleep 100");
        let mut run = start(&mut run_sh([&server], "", &script));
        run.line();
        let keeper = only_child(run.pid());
        let own = children(keeper);
        kill(keeper, Signal::SIGSTOP).unwrap();
        run.close_input();
        run.line();
        let with_adopted = children(keeper);
        kill(keeper, Signal::SIGCONT).unwrap();
        assert_eq!(with_adopted, own, "{inner}");
        run.signal(Signal::SIGTERM);
        run.end().code(143);
    }
}
