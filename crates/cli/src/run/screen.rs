//! The terminal's settings before the command. A command that is killed cannot put them back, and the shell does so only if
//! lockfence itself dies of a signal.

use std::fs;
use std::io;
use std::os::unix::fs::FileTypeExt as _;

use nix::errno::Errno;
use nix::sys::signal::{SigSet, Signal, killpg};
use nix::sys::termios::{SetArg, Termios, tcgetattr, tcsetattr};
use nix::unistd::{getpgrp, tcgetpgrp, tcsetpgrp};

use crate::keyboard;

pub(super) struct Screen(Termios);

impl Screen {
    /// `None` without a terminal, in a background job, and in a pipeline: the settings may be those of a pager.
    pub(super) fn save() -> Option<Self> {
        let is_piped = fs::metadata("/proc/self/fd/1").is_ok_and(|output| output.file_type().is_fifo());
        tcgetattr(io::stdin()).ok().filter(|_| !is_piped && keyboard::is_ours()).map(Self)
    }

    pub(super) fn restore(&self) {
        // An interactive shell puts its own process group into the foreground, and leaves it there if it is killed.
        if tcgetpgrp(io::stdin()).is_ok_and(|foreground| killpg(foreground, None) == Err(Errno::ESRCH)) {
            // This signal would stop a background process that takes the terminal.
            let _ = SigSet::from(Signal::SIGTTOU).thread_block();
            let _ = tcsetpgrp(io::stdin(), getpgrp());
        }
        if keyboard::is_ours() {
            let _ = tcsetattr(io::stdin(), SetArg::TCSANOW, &self.0);
        }
    }
}
