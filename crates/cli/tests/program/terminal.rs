//! Keys and questions, in a shell on a terminal.

use std::fs::File;
use std::io::{Read as _, Write as _};
use std::process::Child;
use std::sync::{Arc, Mutex};

use lockfence_testkit::{Server, cmd, send, wait_until};
use nix::pty::openpty;

use crate::common::*;

const CTRL_C: &str = "\x03";
const CTRL_Z: &str = "\x1a";

struct Shell {
    child: Child,
    terminal: File,
    seen: Arc<Mutex<String>>,
}

impl Shell {
    fn open(server: &Server) -> Self {
        let pty = openpty(None, None).unwrap();
        let slave = File::from(pty.slave);
        let mut bash = with_usual_signals("setsid");
        bash.args(["--ctty", "--wait", "bash", "--norc", "--noprofile", "--noediting", "-i"]);
        bash.env("LOCKFENCE_NODES", server.url())
            .env("RUN", format!("{PROGRAM} run -l lock"))
            .env("PS1", "prompt> ");
        bash.stdin(slave.try_clone().unwrap()).stdout(slave.try_clone().unwrap()).stderr(slave);
        let child = bash.spawn().unwrap();
        drop(bash); // closes the shell's end
        let terminal = File::from(pty.master);
        let seen = Arc::new(Mutex::new(String::new()));
        let (mut from, to) = (terminal.try_clone().unwrap(), seen.clone());
        std::thread::spawn(move || {
            let mut bytes = [0; 4096];
            while let Ok(length) = from.read(&mut bytes) {
                to.lock().unwrap().push_str(&String::from_utf8_lossy(&bytes[..length]));
            }
        });
        let shell = Self { child, terminal, seen };
        shell.see("prompt> ");
        shell
    }

    /// Types these keys and waits until the terminal shows that text.
    #[track_caller]
    fn keys(&self, keys: &str, text: &str) {
        self.seen.lock().unwrap().clear();
        (&self.terminal).write_all(keys.as_bytes()).unwrap();
        self.see(text);
    }

    #[track_caller]
    fn see(&self, text: &str) {
        wait_until(text, LONG, || self.seen.lock().unwrap().clone(), |seen| seen.contains(text));
    }
}

impl Drop for Shell {
    fn drop(&mut self) {
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

#[test]
fn ctrl_c_ends_the_command_and_the_loop_around_it() {
    let server = server();
    let shell = Shell::open(&server);
    shell.keys("for i in 1 2; do $RUN -- sh -c 'echo re\"\"ady; exec sleep 600'; done\n", "ready");
    shell.keys(CTRL_C, "prompt> ");
    shell.keys("echo code=$?\n", "code=130");
    assert!(is_free(&server));
}

#[test]
fn ctrl_c_reaches_the_command_once() {
    let server = server();
    let shell = Shell::open(&server);
    shell.keys(
        "$RUN -- sh -c 'trap \"echo caught\" INT; echo re\"\"ady; until [ $x ]; do read x; done'\n",
        "ready",
    );
    shell.keys(CTRL_C, "caught");
    shell.keys("1\n", "prompt> ");
    assert!(!shell.seen.lock().unwrap().contains("caught"));
}

#[test]
fn after_ctrl_c_the_lock_is_kept_until_the_worker_has_ended() {
    let server = server();
    let (shell, worker) = (Shell::open(&server), slow_worker(&server));
    // timeout leaves the process group that the terminal signals.
    for command in [format!("sh -c 'env --default-signal {worker} & wait'"), format!("timeout 1h {worker}")] {
        shell.keys(&format!("$RUN -- {command}\n"), "working");
        shell.keys(CTRL_C, "prompt> ");
        shell.see("stopped while held");
    }
}

#[test]
fn a_second_ctrl_c_ends_background_jobs_that_ignore_the_first() {
    let server = server();
    let shell = Shell::open(&server);
    shell.keys(&format!("$RUN -- sh -c '{} & wait'\n", slow_worker(&server)), "working");
    shell.keys(CTRL_C, "is kept until these processes have ended");
    shell.keys(CTRL_C, "stopped while held");
}

#[test]
fn int_from_another_process_is_passed_on_in_a_terminal_too() {
    let server = server();
    Shell::open(&server).keys("$RUN -- sh -c 'kill -INT $PPID; exec sleep 600'\n", "prompt> ");
}

#[test]
fn after_ctrl_z_the_command_goes_on_only_with_the_lock() {
    let server = server();
    let shell = Shell::open(&server);
    shell.keys("$RUN --ttl 3s --grace 1s -- bash -c 'while :; do echo ti\"\"ck; sleep 0.05; done'\n", "tick");
    shell.keys(CTRL_Z, "Stopped");
    shell.keys("fg\n", "tick");
    shell.keys(CTRL_Z, "Stopped");
    wait_until("the lock to be free", LONG, || is_free(&server), |free| *free);
    shell.keys("fg\n", "was lost, and the command was stopped");
    shell.keys("echo code=$?\n", "code=118");
}

/// As under `ssh -t` and `docker run -t`. The kernel ignores Ctrl-Z there, because nobody could resume the command.
#[test]
fn ctrl_z_does_not_stop_a_command_without_a_shell() {
    let server = server();
    let shell = Shell::open(&server);
    shell.keys("exec $RUN -- sh -c 'echo re\"\"ady; read x; echo got=$x; read x'\n", "ready");
    shell.keys(CTRL_Z, "^Z");
    shell.keys("one\n", "got=one");
}

#[test]
fn the_command_reads_from_the_terminal() {
    let server = server();
    let shell = Shell::open(&server);
    shell.keys("$RUN -- sh -c 'echo re\"\"ady; read x; echo got=$x' | cat\n", "ready");
    shell.keys("one\n", "got=one");
}

#[test]
fn break_asks_first() {
    let server = server();
    take(&server, "build7/secret");
    let shell = Shell::open(&server);
    let command = format!("{PROGRAM} break lock\n");
    let mut waiter = server.connect();
    send!(waiter, "LOCK.ACQUIRE", "lock", "build8/secret", 1000, "WAIT", 0);
    wait_waiters(&server, 1);
    shell.keys(&command, "build7 holds \"lock\", and 1 client waits for it. Break the lock? [y/N] ");
    shell.keys("\n", "the lock was not broken");
    drop(waiter);
    wait_waiters(&server, 0);
    shell.keys(&command, "build7 holds \"lock\". Break the lock? [y/N] ");
    shell.keys("y\n", "was taken from build7");
    assert!(is_free(&server));
}

#[test]
fn break_names_no_certain_holder_without_a_majority() {
    let server = server();
    take(&server, "build7/secret");
    let other = crate::common::server();
    let shell = Shell::open(&server);
    let command =
        format!("{PROGRAM} --node {},{},redis://127.0.0.1:1 break lock\n", server.url(), other.url());
    shell.keys(&command, "build7 may hold \"lock\". Break the lock? [y/N] ");
    shell.keys("y\n", "was taken from build7");
}

#[test]
fn q_ends_watch_and_the_terminal_gets_its_settings_back() {
    let server = server();
    let shell = Shell::open(&server);
    // bash itself would repair the terminal after a signal.
    let script = format!(
        "sh -c 'trap : INT; a=$(stty -g); {PROGRAM} watch -i 1h; c=$?; [ $a = $(stty -g) ] && echo code=$c'\n"
    );
    for (keys, code) in [("xq", "code=0"), (CTRL_C, "code=130")] {
        shell.keys(&script, "WAITERS");
        shell.keys(keys, code);
        shell.see("prompt> ");
    }
    shell.keys(&format!("{PROGRAM} watch -i 20ms\n"), "WAITERS");
    shell.keys(CTRL_Z, "Stopped");
    shell.keys("fg\n", "WAITERS");
    shell.keys("q", "prompt> ");
}

#[test]
fn a_command_that_is_killed_leaves_the_terminal_as_it_was() {
    let server = server();
    let shell = Shell::open(&server);
    // The second command takes the terminal for a process group of its own.
    for (command, ready) in [
        ("sh -c 'stty raw -echo; echo re\"\"ady; exec sleep 600'", "ready"),
        ("env PS1=in''ner bash --norc", "inner"),
    ] {
        let check = "[ $a = $(stty -g) ] && echo same-$c";
        shell.keys(&format!("a=$(stty -g); $RUN --grace 100ms -- {command}; c=$?; {check}\n"), ready);
        cmd!(server.connect(), "LOCK.BREAK", "lock").int();
        shell.see("same-118");
        shell.see("prompt> ");
    }
    shell.keys("$RUN -- stty -echoctl; stty -a | grep -c -e -echoctl | sed s/^/kept-/\n", "kept-1");
}

#[test]
fn a_person_is_warned_of_an_address_as_a_name() {
    let server = server();
    let shell = Shell::open(&server);
    let shown = |line: &str| {
        shell.keys(&format!("{line} true; echo code=$?\n"), "code=0");
        shell.seen.lock().unwrap().clone()
    };
    assert!(shown(&format!("{PROGRAM} run -l redis://:secret@db")).contains("looks like an address"));
    for options in ["--grace 10s", "--ttl 14s"] {
        assert!(!shown(&format!("$RUN {options}")).contains("warning"), "{options}");
    }
}
