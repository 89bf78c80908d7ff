//! The work under the lock: a command, and the processes that it starts.
//!
//! Work usually ends when the command exits: a deploy script may leave a daemon behind. Work that is interrupted ends when
//! its last process exits: TERM kills a shell at once, while its worker still shuts down.

use std::collections::BTreeSet;
use std::ffi::OsString;
use std::io;
use std::os::unix::process::{CommandExt as _, ExitStatusExt as _};
use std::path::Path;
use std::process::{Command, ExitStatus};
use std::time::Duration;

use nix::libc;
use nix::sys::prctl;
use nix::sys::signal::{SigSet, Signal, kill};
use nix::sys::wait::{WaitPidFlag, waitpid};
use nix::unistd::{Pid, getpgid, getpgrp, getsid};
use tokio::signal::unix::{self, SignalKind, signal};
use tokio::time::{Instant, timeout};

use super::messages::cannot_run;
use super::processes;
use super::screen::Screen;
use crate::failure::{Failure, USAGE};
use crate::signals::{self, Received, Signals};

/// How often to send KILL again: a process may have started another one meanwhile.
const KILL_AGAIN: Duration = Duration::from_millis(50);
/// How long to wait for processes after KILL. Those of another user cannot be killed.
const KILLED: Duration = Duration::from_secs(1);
/// How often to look for the last processes. Only the end of a child is announced.
const LOOK_AGAIN: Duration = Duration::from_secs(1);
/// The exit codes with which wrappers report an interruption: that of timeout(1), and 128 + HUP, INT, QUIT, KILL or TERM.
const INTERRUPTED: [i32; 6] = [124, 129, 130, 131, 137, 143];

pub(crate) struct Work {
    command: Pid,
    /// The command's exit code, once it has ended.
    code: Option<u8>,
    /// The sessions whose processes must end, too. A daemon that got no signal is in none of them.
    interrupted: BTreeSet<Pid>,
    /// Children from before a shell became lockfence by `exec`, such as a logger.
    inherited: Vec<Pid>,
    child_ended: unix::Signal,
    screen: Option<Screen>,
}

impl Work {
    /// Starts the command in the process group of lockfence, so that it can use the terminal, and Ctrl-C and Ctrl-Z reach
    /// both. Call this on the main thread: the command is killed when that ends.
    pub(crate) fn start(words: &[OsString], variables: [(&str, OsString); 2]) -> Result<Self, Failure> {
        let child_ended = signal(SignalKind::child())?;
        // A blocked signal is inherited from the parent. Without this one, the lock would outlast the command forever.
        SigSet::from(Signal::SIGCHLD).thread_unblock().map_err(io::Error::from)?;
        let has_children = waitpid(None, Some(WaitPidFlag::WNOHANG)).is_ok();
        let inherited = if has_children { processes::descendants(&[]) } else { Vec::new() };
        // Processes whose parent has ended become children of lockfence, so that `descendants` finds them.
        prctl::set_child_subreaper(true).map_err(io::Error::from)?;
        let (program, arguments) = words.split_first().ok_or_else(|| Failure::new(USAGE, "no command"))?;
        let mut command = Command::new(program);
        command.args(arguments).envs(variables);
        // SAFETY: the closure runs between fork and exec. It makes one system call and does not allocate.
        unsafe {
            command.pre_exec(|| Ok(prctl::set_pdeathsig(Signal::SIGKILL)?));
        }
        let screen = Screen::save();
        let child = command.spawn().map_err(|error| cannot_run(Path::new(program), &error))?;
        let command = Pid::from_raw(child.id().cast_signed());
        Ok(Self { command, code: None, interrupted: BTreeSet::new(), inherited, child_ended, screen })
    }

    /// Passes signals on until the command has ended, and returns its exit code.
    pub(crate) async fn command_ended(&mut self, signals: &mut Signals) -> u8 {
        loop {
            self.reap();
            // A signal to the whole group may have ended the command before lockfence read its own copy.
            while let Some(received) = signals.pending() {
                self.pass_on(received);
            }
            if let Some(code) = self.code {
                return code;
            }
            tokio::select! {
                _ = self.child_ended.recv() => {}
                received = signals.next() => self.pass_on(received),
            }
        }
    }

    /// After the command has ended: passes signals on until no interrupted process is left.
    pub(crate) async fn rest_ended(&mut self, signals: &mut Signals) {
        while !self.rest().is_empty() {
            tokio::select! {
                _ = timeout(LOOK_AGAIN, self.child_ended.recv()) => {}
                received = signals.next() => match received.signal {
                    // The background jobs of a script ignore these.
                    Signal::SIGINT | Signal::SIGQUIT => self.interrupt(Signal::SIGTERM),
                    _ => self.pass_on(received),
                },
            }
        }
    }

    /// The interrupted processes that still run.
    pub(crate) fn rest(&mut self) -> Vec<Pid> {
        if self.interrupted.is_empty() {
            return Vec::new();
        }
        let mut rest = self.processes();
        rest.retain(|pid| getsid(Some(*pid)).is_ok_and(|session| self.interrupted.contains(&session)));
        rest
    }

    /// Stops the command and everything it started: TERM first, KILL when `grace` ends. Returns whether all have ended.
    pub(crate) async fn stop(&mut self, grace: impl Future<Output = ()>) -> bool {
        self.interrupt(Signal::SIGTERM);
        tokio::select! {
            biased;
            () = grace => {}
            () = self.all_ended() => return true,
        }
        let begin = Instant::now();
        while begin.elapsed() < KILLED {
            self.interrupt(Signal::SIGKILL);
            if timeout(KILL_AGAIN, self.all_ended()).await.is_ok() {
                return true;
            }
        }
        self.processes().is_empty()
    }

    async fn all_ended(&mut self) {
        while !self.processes().is_empty() {
            let _ = timeout(LOOK_AGAIN, self.child_ended.recv()).await;
        }
    }

    fn pass_on(&mut self, Received { signal, from_keyboard }: Received) {
        if matches!(signal, Signal::SIGUSR1 | Signal::SIGUSR2) {
            // Most programs that the command started would die of these.
            if self.code.is_none() {
                let _ = kill(self.command, signal);
            }
        } else if from_keyboard {
            // The terminal has signalled the group of lockfence. Wrappers such as timeout(1) leave that group.
            self.interrupted.extend(getsid(None));
            for pid in self.rest().into_iter().filter(|pid| getpgid(Some(*pid)) != Ok(getpgrp())) {
                let _ = kill(pid, signal);
            }
        } else {
            self.interrupt(signal);
        }
    }

    fn interrupt(&mut self, signal: Signal) {
        self.interrupted.extend(getsid(None));
        for pid in self.processes() {
            self.interrupted.extend(getsid(Some(pid)));
            let _ = kill(pid, signal); // it may have ended
            let _ = kill(pid, Signal::SIGCONT); // a stopped process does not react
        }
    }

    fn processes(&mut self) -> Vec<Pid> {
        self.reap();
        let mut processes = processes::descendants(&self.inherited);
        // A chroot may have no /proc.
        if processes.is_empty() && self.code.is_none() {
            processes.push(self.command);
        }
        processes
    }

    fn reap(&mut self) {
        while let Some((pid, status)) = ended_child() {
            self.inherited.retain(|inherited| *inherited != pid);
            if pid == self.command && self.code.is_none() {
                self.code = Some(exit_code(status));
                if status.code().is_none_or(|code| INTERRUPTED.contains(&code)) {
                    self.interrupted.extend(getsid(None));
                }
            }
        }
    }
}

impl Drop for Work {
    /// A command that ends by itself may have changed the terminal on purpose.
    fn drop(&mut self) {
        if let Some(screen) = self.screen.as_ref().filter(|_| !self.interrupted.is_empty()) {
            screen.restore();
        }
    }
}

/// The `waitpid` of nix loses a child that a real-time signal has ended.
fn ended_child() -> Option<(Pid, ExitStatus)> {
    const ANY_CHILD: libc::pid_t = -1;
    let mut status = 0;
    // SAFETY: the call only writes to `status`.
    let pid = unsafe { libc::waitpid(ANY_CHILD, &raw mut status, libc::WNOHANG) };
    (pid > 0).then(|| (Pid::from_raw(pid), ExitStatus::from_raw(status)))
}

fn exit_code(status: ExitStatus) -> u8 {
    let own = status.code().and_then(|code| u8::try_from(code).ok());
    own.or(status.signal().map(signals::exit_code)).unwrap_or(USAGE)
}
