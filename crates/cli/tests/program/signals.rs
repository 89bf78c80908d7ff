//! The job gets each signal once, whoever else gets it.

use std::fs;
use std::os::unix::process::CommandExt as _;
use std::thread::sleep;
use std::time::{Duration, Instant};

use lockfence_testkit::{Server, cmd};
use nix::sys::signal::{Signal, kill, killpg};
use nix::unistd::Pid;

use crate::common::*;

/// Prints the name of each signal, and exits at USR2. It starts no process, so each signal interrupts it at once.
const JOB: &str =
    "for name in TERM HUP INT QUIT ALRM USR1; do trap \"echo $name\" $name; done; trap 'exit 7' USR2
    echo ready; turns=0; while [ $((turns += 1)) -lt 100 ]; do read x; done";
/// Longer than the time within which `run` takes two signals for one, in each of two nested runs.
const APART: Duration = Duration::from_millis(500);

type Sender = fn(Pid, Signal);

fn to_run(run: Pid, signal: Signal) {
    kill(run, signal).unwrap();
}

fn to_group(run: Pid, signal: Signal) {
    killpg(run, signal).unwrap();
}

fn as_timeout_does(run: Pid, signal: Signal) {
    to_run(run, signal);
    to_group(run, signal);
}

fn as_systemd_does(run: Pid, signal: Signal) {
    tree(run).into_iter().for_each(|pid| kill(pid, signal).unwrap());
}

/// Like `kill $(pidof lockfence)`, which also finds the keeper.
fn by_executable(run: Pid, signal: Signal) {
    let executable = |pid: &Pid| fs::read_link(format!("/proc/{pid}/exe")).unwrap();
    let found = Vec::from_iter(tree(run).into_iter().filter(|pid| executable(pid) == executable(&run)));
    found.into_iter().for_each(|pid| kill(pid, signal).unwrap());
}

fn tree(root: Pid) -> Vec<Pid> {
    [root].into_iter().chain(children(root).into_iter().flat_map(tree)).collect()
}

/// Starts the script in a new process group, and waits until it is ready.
fn ready(server: &Server, between: &str, script: &str) -> Running {
    let mut command = lockfence([server]);
    command.args(format!("run -l lock -- {between} sh -c").split_whitespace()).arg(script);
    let run = start(command.process_group(0));
    assert_eq!(run.line(), "ready");
    run
}

/// Like [`ready`], but the script first covers a file of /proc with this text, in a mount namespace of its run.
fn ready_with_proc_file(server: &Server, file: &str, text: &str, script: &str) -> Running {
    let cover = server.dir().join("cover");
    fs::write(&cover, text).unwrap();
    let mut command = with_usual_signals("unshare");
    command.env("LOCKFENCE_NODES", server.url()).args(["-Urm", PROGRAM, "run", "-l", "lock", "sh", "-c"]);
    command.arg(format!("mount --bind {} /proc/{file} || exit; {script}", cover.display()));
    let run = start(command.process_group(0));
    assert_eq!(run.line(), "ready");
    run
}

fn assert_each_arrives_once(between: &str, senders: &[Sender], signals: &[Signal]) {
    let server = server();
    let run = ready(&server, between, JOB);
    for (index, send) in senders.iter().enumerate() {
        for signal in signals {
            send(run.pid(), *signal);
            assert_eq!(format!("SIG{}", run.line()), signal.as_str(), "sender {index}");
            sleep(APART);
        }
    }
    run.signal(Signal::SIGUSR2);
    assert_eq!(run.line_or_end(), None);
    run.end().code(7);
}

#[test]
fn each_sender_reaches_the_job_once() {
    let senders = [to_group, to_run, as_timeout_does, as_systemd_does, by_executable];
    assert_each_arrives_once("", &senders, &[Signal::SIGTERM, Signal::SIGUSR1]);
}

#[test]
fn each_signal_to_the_group_reaches_the_job_once() {
    let signals = [Signal::SIGHUP, Signal::SIGINT, Signal::SIGQUIT, Signal::SIGALRM];
    assert_each_arrives_once("", &[as_timeout_does], &signals);
}

#[test]
fn a_job_outside_the_group_gets_each_signal_once() {
    let senders = [to_group, as_timeout_does, as_systemd_does, to_run];
    assert_each_arrives_once("setsid", &senders, &[Signal::SIGTERM, Signal::SIGUSR1]);
}

#[test]
fn the_job_of_a_nested_run_gets_each_signal_once() {
    let senders = [as_timeout_does, as_systemd_does, to_run];
    assert_each_arrives_once(
        &format!("{PROGRAM} run -l inner --"),
        &senders,
        &[Signal::SIGTERM, Signal::SIGHUP],
    );
}

#[test]
fn a_signal_that_missed_run_does_not_cancel_a_later_one() {
    let to_the_rest: Sender = |run, signal| tree(run)[1..].iter().for_each(|pid| kill(*pid, signal).unwrap());
    assert_each_arrives_once("", &[to_the_rest, to_run], &[Signal::SIGTERM]);
}

#[test]
fn a_job_gets_its_signal_after_the_witness_was_killed() {
    let server = server();
    let run = ready(&server, "", JOB);
    let witness = children(children(run.pid())[0])[1];
    kill(witness, Signal::SIGKILL).unwrap();
    wait_gone(&witness.to_string());
    run.signal(Signal::SIGTERM);
    assert_eq!(run.line(), "TERM");
}

#[test]
fn a_loss_sends_no_second_term_after_one_to_the_group() {
    let server = server();
    let run = ready(&server, "", JOB);
    to_group(run.pid(), Signal::SIGTERM);
    assert_eq!(run.line(), "TERM");
    sleep(APART);
    cmd!(server.connect(), "LOCK.BREAK", "lock").no_err();
    assert_eq!(run.line_or_end(), None);
    run.end().code(118);
}

#[test]
fn a_signal_to_the_group_reaches_a_worker_that_has_left_it() {
    let server = server();
    let run = ready(&server, "", "setsid sh -c 'sleep 0.3; echo ready; exec sleep 600'; true");
    to_group(run.pid(), Signal::SIGTERM);
    run.end().code(143);
}

/// LXC shows the container's uptime, and systemd's `ProcSubset=pid` hides the file.
#[test]
#[ignore = "long: make test-all"]
fn a_worker_outside_the_group_gets_the_signal_whatever_proc_shows_as_uptime() {
    let server = server();
    let script = "setsid sh -c 'sleep 0.3; echo ready; exec sleep 600'; true";
    let run = ready_with_proc_file(&server, "uptime", "1.00 1.00\n", script);
    to_group(run.pid(), Signal::SIGTERM);
    run.end().code(143);
}

/// Snaps and `systemd-run --scope` leave the service's cgroup, so systemd does not signal them.
#[test]
#[ignore = "long: make test-all"]
fn a_job_that_has_left_the_cgroup_gets_the_signal_of_its_service() {
    let server = server();
    let run = ready_with_proc_file(&server, "$$/cgroup", "another cgroup\n", JOB);
    let keeper = children(run.pid())[0];
    for signal in [Signal::SIGTERM, Signal::SIGUSR1] {
        [run.pid(), keeper, children(keeper)[1]].into_iter().for_each(|pid| kill(pid, signal).unwrap());
        assert_eq!(format!("SIG{}", run.line()), signal.as_str());
        sleep(APART);
    }
    run.signal(Signal::SIGUSR2);
    assert_eq!(run.line_or_end(), None);
    run.end().code(7);
}

/// Meanwhile the rest of the job would run on, perhaps beyond its lease.
#[test]
#[ignore = "long: make test-all"]
fn a_loss_does_not_wait_for_a_process_that_is_slow_to_suspend() {
    let server = server();
    let still_running = format!("1 (sh) R{}", " 0".repeat(20));
    let script = "echo ready; for _ in $(seq 1000); do sleep 0.05; grep -o ') T ' /proc/$$/stat; done & wait";
    let run = ready_with_proc_file(&server, "$$/task/$$/stat", &still_running, script);
    cmd!(server.connect(), "LOCK.BREAK", "lock").no_err();
    assert_eq!(run.line_or_end(), None);
    run.end().code(118);
}

#[test]
fn a_child_that_is_forked_meanwhile_gets_the_signal() {
    let server = server();
    let script =
        "echo ready; for _ in $(seq 3000); do sleep 100 & kill $last 2>/dev/null; last=$!; done; wait";
    for _ in 0..5 {
        let run = ready(&server, "", script);
        run.signal(Signal::SIGTERM);
        run.end().code(143);
        assert!(is_free(&server));
    }
}

#[test]
fn the_cleanup_that_a_handler_starts_may_finish() {
    let server = server();
    for send in [to_run, as_timeout_does] {
        // timeout(1) leaves the process group.
        for wrapper in ["", "timeout 1m"] {
            let cleanup = format!("{wrapper} sh -c \"sleep 0.5 && echo cleaned\"");
            let script = format!("trap '{cleanup} & exit 3' TERM; echo ready; read x");
            let run = ready(&server, "", &script);
            send(run.pid(), Signal::SIGTERM);
            assert_eq!(run.line(), "cleaned", "{wrapper}");
            run.end().code(3);
        }
    }
}

/// As when a backup script restarts the service that it has stopped.
#[test]
fn a_daemon_that_a_handler_starts_does_not_keep_the_lock() {
    let server = server();
    let script =
        "trap 'sleep 0.02; setsid sleep 600 >/dev/null 2>&1 & echo $!; exit 3' TERM; echo ready; read x";
    let run = ready(&server, "", script);
    as_timeout_does(run.pid(), Signal::SIGTERM);
    let daemon = Pid::from_raw(run.line().parse().unwrap());
    run.end().code(3);
    // It has had the signal if the handler was quicker than `run`.
    let _ = kill(daemon, Signal::SIGKILL);
    assert!(is_free(&server));
}

#[test]
fn a_daemon_that_began_just_before_a_signal_to_the_group_gets_it() {
    let server = server();
    let run = ready(&server, "", "echo ready; setsid sleep 600 & echo $!; sleep 0.03; kill 0");
    let daemon = run.line();
    run.end().code(143);
    wait_gone(&daemon);
}

/// A parent outside the group gets the signal 100 ms late, and meanwhile goes on with its work.
#[test]
fn a_detached_worker_keeps_the_lock_if_its_parent_had_no_signal_yet() {
    let server = server();
    let worker = r#"setsid sh -c "echo \$\$; exec sleep 0.5 >/dev/null 2>&1""#;
    let mut run = ready(&server, "setsid", &format!("echo ready; read x; sleep 0.02; {worker}; sleep 600"));
    let begin = Instant::now();
    to_group(run.pid(), Signal::SIGTERM);
    run.close_input();
    // On a busy machine, the parent may get the signal first.
    let worker = run.line_or_end().filter(|_| begin.elapsed() < Duration::from_millis(100));
    run.end().code(143);
    if let Some(worker) = worker {
        assert!(kill(Pid::from_raw(worker.parse().unwrap()), None).is_err(), "the worker still runs");
    }
}
