//! Signals to lockfence.

use std::fmt::Display;
use std::{fs, io};

use nix::libc;
use nix::sys::signal::Signal;
use signal_hook::iterator::backend::SignalDelivery;
use signal_hook::iterator::exfiltrator::WithRawSiginfo;
use tokio::net::UnixStream;

pub(crate) const PASSED_ON: [Signal; 7] = [
    Signal::SIGINT,
    Signal::SIGTERM,
    Signal::SIGHUP,
    Signal::SIGQUIT,
    Signal::SIGALRM,
    Signal::SIGUSR1,
    Signal::SIGUSR2,
];

#[derive(Clone, Copy)]
pub(crate) struct Received {
    pub(crate) signal: Signal,
    /// Ctrl-C or Ctrl-\, which the terminal sends to a whole process group.
    pub(crate) from_keyboard: bool,
}

/// Receives the signals that are meant for the command. Those of tokio arrive a moment late, and without their sender.
pub(crate) struct Signals {
    delivery: SignalDelivery<UnixStream, WithRawSiginfo>,
    was_interrupted: bool,
}

impl Signals {
    pub(crate) fn listen() -> io::Result<Self> {
        let wanted = passed_on_by("self").map(|signal| signal as i32);
        let (read, write) = UnixStream::pair()?;
        let delivery = SignalDelivery::with_pipe(read, write.into_std()?, WithRawSiginfo, wanted)?;
        Ok(Self { delivery, was_interrupted: false })
    }

    /// A signal that has already arrived.
    pub(crate) fn pending(&mut self) -> Option<Received> {
        let info = self.delivery.pending().next()?;
        let signal = Signal::try_from(info.si_signo).ok()?;
        self.was_interrupted |= !matches!(signal, Signal::SIGUSR1 | Signal::SIGUSR2);
        let has_a_key = matches!(signal, Signal::SIGINT | Signal::SIGQUIT);
        Some(Received { signal, from_keyboard: has_a_key && info.si_code == libc::SI_KERNEL })
    }

    /// Waits until a signal has asked lockfence to end, now or earlier.
    pub(crate) async fn interrupted(&mut self) {
        while !self.was_interrupted {
            self.next().await;
        }
    }

    pub(crate) async fn next(&mut self) -> Received {
        loop {
            if let Some(received) = self.pending() {
                return received;
            }
            let wakeups = self.delivery.get_read();
            // Only a read tells tokio that the socket is empty again.
            let _ = wakeups.readable().await.and_then(|()| wakeups.try_read(&mut [0]));
        }
    }
}

/// The signals that a lockfence process passes on, by its name in /proc. nohup and shells ignore signals for the programs that
/// they start, and that must stay so.
pub(crate) fn passed_on_by(process: impl Display) -> impl Iterator<Item = Signal> {
    let status = fs::read_to_string(format!("/proc/{process}/status")).unwrap_or_default();
    let bits = status.lines().find_map(|line| line.strip_prefix("SigIgn:\t"));
    let ignored = bits.and_then(|bits| u64::from_str_radix(bits, 16).ok()).unwrap_or_default() << 1;
    PASSED_ON.into_iter().filter(move |signal| ignored >> *signal as i32 & 1 == 0)
}

/// As shells report the end by a signal.
pub(crate) fn exit_code(signal: i32) -> u8 {
    u8::try_from(signal).unwrap_or_default().saturating_add(128)
}
