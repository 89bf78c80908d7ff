//! Work that is interrupted keeps its lock until its last process has ended.

use std::fs;
use std::process::Command;

use lockfence_testkit::{Server, cmd};
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;

use crate::common::*;

fn pid(text: &str) -> Pid {
    Pid::from_raw(text.trim().parse().unwrap())
}

/// Starts a command whose script has the worker in `$WORKER`, and waits until the worker is ready.
fn working(server: &Server, command: &mut Command) -> Running {
    let run = start(command.env("LOCKFENCE_NODES", server.url()).env("WORKER", slow_worker(server)));
    assert_eq!(run.line(), "working");
    run
}

#[test]
fn a_signal_keeps_the_lock_until_the_worker_has_ended() {
    let server = server();
    for (script, signal, code) in [
        ("$WORKER; echo done", Signal::SIGTERM, 143),
        ("$WORKER; echo done", Signal::SIGHUP, 129),
        ("$WORKER; echo done", Signal::SIGALRM, 142),
        ("true | $WORKER", Signal::SIGTERM, 143),
        ("trap 'exit 0' TERM; $WORKER & wait", Signal::SIGTERM, 0),
        ("setsid $WORKER; echo done", Signal::SIGTERM, 143),
        ("env --default-signal $WORKER & wait", Signal::SIGINT, 130),
    ] {
        let run = working(&server, &mut run_sh([&server], "", script));
        run.signal(signal);
        assert_eq!(run.line(), "stopped while held", "{script}");
        run.end().code(code);
        assert!(is_free(&server));
    }
}

#[test]
fn a_hup_to_the_command_itself_spares_its_workers() {
    let server = server();
    let script = "sleep 600 & trap hup=1 HUP; echo $$
        for _ in $(seq 3000); do [ $hup ] || sleep 0.02; done
        kill $!; wait $!; echo worker $?";
    let run = start(&mut run_sh([&server], "", script));
    kill(pid(&run.line()), Signal::SIGHUP).unwrap();
    run.end().code(0).prints("worker 143");
}

#[test]
fn a_signal_to_the_whole_group_keeps_the_lock() {
    let server = server();
    let mut as_cron_does = with_usual_signals("setsid");
    as_cron_does.args([PROGRAM, "run", "-l", "lock", "sh", "-c", "trap 'exit 0' TERM; $WORKER & wait"]);
    let run = working(&server, &mut as_cron_does);
    kill(pid(&format!("-{}", run.pid())), Signal::SIGTERM).unwrap();
    run.end().code(0).prints("stopped while held");
}

#[test]
fn a_script_that_timeout_ends_keeps_the_lock() {
    let server = server();
    // timeout(1) passes a signal on only once it has returned from its fork, so the script waits until it sleeps.
    let script = "exec timeout 1h sh -c '$WORKER & read x
        while grep -q ^State:.[RD] /proc/$PPID/status; do sleep 0.02; done
        kill -ALRM $PPID; wait'";
    working(&server, &mut run_sh([&server], "", script)).end().code(124).prints("stopped while held");
}

#[test]
fn the_worker_of_a_killed_script_keeps_the_lock_until_that_is_lost() {
    let server = server();
    let run = start(&mut run_sh([&server], "", "sleep 600 & echo $!; kill -KILL $$"));
    let worker = run.line();
    assert!(run.message().ends_with(&format!("is kept until these processes have ended: {worker}")));
    assert_eq!(cmd!(server.connect(), "LOCK.BREAK", "lock").int(), 1);
    run.end().code(118);
    wait_gone(&worker);
}

#[test]
fn a_command_that_ends_by_itself_may_leave_a_daemon() {
    let server = server();
    let ended = end(&mut run_sh([&server], "", "sleep 600 >/dev/null 2>&1 & echo $!"));
    kill(pid(&ended.code(0).out), Signal::SIGKILL).expect("it still runs");
    assert!(is_free(&server));
}

#[test]
fn a_logger_that_lockfence_inherits_is_not_part_of_the_work() {
    let server = server();
    let mut bash = with_usual_signals("bash");
    bash.args(["-c", "exec > >(exec cat); exec $0 run -l lock -- sh -c '$WORKER; echo done'", PROGRAM]);
    let run = working(&server, &mut bash);
    run.signal(Signal::SIGTERM);
    run.end().code(143).prints("stopped while held");
}

#[test]
fn a_real_time_signal_has_its_exit_code() {
    end(&mut run_sh([&server()], "", "kill -40 $$")).code(168);
}

/// Needs the permission to create namespaces.
#[test]
#[ignore = "long: make test-all"]
fn the_first_process_of_a_container_keeps_the_lock() {
    let server = server();
    for (options, signal, code) in [
        ("-Urpf --kill-child --mount-proc", Signal::SIGTERM, 143),
        ("-Urpf --kill-child --mount-proc", Signal::SIGINT, 130),
        ("-Urpf --kill-child", Signal::SIGTERM, 143),
    ] {
        let mut unshare = with_usual_signals("unshare");
        unshare.args(options.split(' ')).args(["env", "--default-signal", PROGRAM]);
        let run = working(&server, unshare.args(["run", "-l", "lock", "sh", "-c", "$WORKER; echo done"]));
        let first = fs::read_to_string(format!("/proc/{0}/task/{0}/children", run.pid())).unwrap();
        kill(pid(&first), signal).unwrap();
        run.end().code(code).prints("stopped while held");
        assert!(is_free(&server));
    }
}
