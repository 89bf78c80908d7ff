//! A signal does not say who else got it, so two processes report theirs: the [keeper](super::keeper), which has its own
//! session, and a shell that stands beside the command, with the same parent and process group.
//!
//! A fork of lockfence could not replace that shell. `pidof` and `pkill -f` would find it too, so their signal would seem to
//! have reached the command.

use std::fmt::Write as _;
use std::future;
use std::io::{self, ErrorKind, Write as _};
use std::os::fd::{AsFd as _, OwnedFd};
use std::os::unix::net::UnixStream;
use std::os::unix::process::CommandExt as _;
use std::process::{Command, Stdio};

use nix::poll::{PollFd, PollFlags, PollTimeout, poll};
use nix::sys::signal::{SigSet, Signal, kill};
use nix::unistd::Pid;

use crate::signals::PASSED_ON;

/// Pending signals are handled in the order of their numbers, so the report of this one follows all others.
const QUESTION: Signal = Signal::SIGCONT;

/// A witness, as lockfence sees it.
pub(super) struct Witness {
    /// `None` if it has ended, or never started.
    pid: Option<Pid>,
    reports: tokio::net::UnixStream,
    pub(super) seen: SigSet,
    is_asked: bool,
}

impl Witness {
    pub(super) fn new(pid: Option<Pid>, reports: &UnixStream) -> io::Result<Self> {
        reports.set_nonblocking(true)?;
        let reports = tokio::net::UnixStream::from_std(reports.try_clone()?)?;
        Ok(Self { pid, reports, seen: SigSet::empty(), is_asked: false })
    }

    /// Asks for a sign that it has reported all its signals so far.
    pub(super) fn ask(&mut self) {
        self.is_asked = self.pid.is_some_and(|pid| kill(pid, QUESTION).is_ok());
    }

    pub(super) const fn has_answered(&self) -> bool {
        !self.is_asked || self.pid.is_none()
    }

    /// Waits for its next reports.
    pub(super) async fn listen(&mut self) {
        if self.pid.is_none() {
            return future::pending().await;
        }
        let mut letters = [0; 64];
        match self.reports.readable().await.and_then(|()| self.reports.try_read(&mut letters)) {
            Err(error) if error.kind() == ErrorKind::WouldBlock => {}
            Ok(0) | Err(_) => self.pid = None,
            Ok(_) => {
                self.seen.extend(PASSED_ON.into_iter().filter(|signal| letters.contains(&letter(*signal))));
                self.is_asked &= !letters.contains(&letter(QUESTION));
            }
        }
    }
}

/// Starts the shell, which runs until the other end of `reports` is closed. Returns `None` on a system without a shell.
pub(super) fn start_shell(reports: UnixStream) -> Option<Pid> {
    let mut script = String::new();
    for signal in PASSED_ON.into_iter().chain([QUESTION]) {
        let _ = write!(script, "trap 'echo {};x=1' {};", char::from(letter(signal)), signal as i32);
    }
    // `read` fails after a signal too.
    script += "x=1;while [ $x ];do x=;read y;done";
    let mut shell = Command::new("/bin/sh");
    shell.args(["-c", &script, "lf-witness"]).env_clear().stderr(Stdio::null());
    shell.stdin(OwnedFd::from(reports.try_clone().ok()?)).stdout(OwnedFd::from(reports));
    // SAFETY: a change of the signal mask is allowed after a fork.
    unsafe { shell.pre_exec(|| Ok(SigSet::empty().thread_set_mask()?)) };
    Some(Pid::from_raw(shell.spawn().ok()?.id().cast_signed()))
}

/// For the keeper. A failure means that lockfence has ended, or does not listen.
pub(super) fn report(mut to: &UnixStream, signal: Signal) {
    if signal == QUESTION || PASSED_ON.contains(&signal) {
        let _ = to.write_all(&[letter(signal)]);
    }
}

/// Whether the witness still has its end of `reports`.
pub(super) fn is_running(reports: &UnixStream) -> bool {
    // A hang-up is the only event that needs no flag.
    poll(&mut [PollFd::new(reports.as_fd(), PollFlags::empty())], PollTimeout::ZERO) != Ok(1)
}

/// A for signal 1, B for signal 2, and so on.
const fn letter(signal: Signal) -> u8 {
    (b'A' - 1).saturating_add(signal as u8)
}
