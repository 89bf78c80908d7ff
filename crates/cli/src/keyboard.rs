//! The key that ends `watch`.

use std::io::{self, IsTerminal as _};
use std::os::fd::AsFd as _;
use std::time::Duration;

use nix::poll::{PollFd, PollFlags, PollTimeout, poll};
use nix::sys::termios::{LocalFlags, SetArg, Termios, tcgetattr, tcsetattr};
use nix::unistd::{getpgrp, read, tcgetpgrp};

use crate::signals::{self, Signals};

/// Looking again and again is simpler than following Ctrl-Z, `bg` and `fg`.
const LOOK_EVERY: Duration = Duration::from_millis(50);

/// Reads keys without Enter. Dropping it gives the terminal its settings back.
pub(crate) struct Keyboard {
    /// Signals must not end the program before that.
    signals: Signals,
    /// The terminal's settings, once they are changed.
    before: Option<Termios>,
}

impl Keyboard {
    /// `None` without a terminal, and in a pipeline: the keys may be meant for a pager.
    pub(crate) fn open() -> io::Result<Option<Self>> {
        if !io::stdin().is_terminal() || !io::stdout().is_terminal() {
            return Ok(None);
        }
        Ok(Some(Self { signals: Signals::listen()?, before: None }))
    }

    /// Waits for `q` or a signal, and returns the exit code.
    pub(crate) async fn quit(&mut self) -> u8 {
        while !(is_ours() && self.has_q().unwrap_or(false)) {
            if let Ok(received) = tokio::time::timeout(LOOK_EVERY, self.signals.next()).await {
                return signals::exit_code(received.signal as i32);
            }
        }
        0
    }

    fn has_q(&mut self) -> nix::Result<bool> {
        let input = io::stdin();
        let mut settings = tcgetattr(&input)?;
        // After Ctrl-Z, the shell has put its own settings back.
        if settings.local_flags.contains(LocalFlags::ICANON) {
            self.before = Some(settings.clone());
            settings.local_flags.remove(LocalFlags::ICANON | LocalFlags::ECHO);
            tcsetattr(&input, SetArg::TCSANOW, &settings)?;
        }
        let mut key = [0];
        while poll(&mut [PollFd::new(input.as_fd(), PollFlags::POLLIN)], PollTimeout::ZERO)? > 0
            && read(&input, &mut key)? > 0
        {
            if key.eq_ignore_ascii_case(b"q") {
                return Ok(true);
            }
        }
        Ok(false)
    }
}

impl Drop for Keyboard {
    fn drop(&mut self) {
        if let Some(before) = self.before.as_ref().filter(|_| is_ours()) {
            let _ = tcsetattr(io::stdin(), SetArg::TCSANOW, before);
        }
    }
}

/// A background job is stopped if it uses its terminal. A terminal that does not control this process has no such rule.
pub(crate) fn is_ours() -> bool {
    tcgetpgrp(io::stdin()).ok().is_none_or(|foreground| foreground == getpgrp())
}
