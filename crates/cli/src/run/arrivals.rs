//! Finds out which processes a signal has already reached. Many programs take a second TERM as an order to quit without saving.

use std::mem;
use std::time::Duration;

use nix::sys::signal::{SigSet, Signal};
use nix::unistd::{getpgid, getpgrp};
use tokio::time::{Instant, sleep_until};

use super::processes::{self, Descendant};
use super::witness::Witness;
use crate::signals::{Received, Signals};

/// Equal signals within this time count as one. timeout(1) and systemd signal lockfence first, and the others a moment later.
const TOGETHER: Duration = Duration::from_millis(100);
/// How long to wait for a witness that does not answer.
const ANSWER: Duration = Duration::from_secs(1);

#[derive(Clone, Copy)]
pub(super) struct Arrival {
    pub(super) signal: Signal,
    pub(super) reach: Reach,
    /// The machine's uptime when lockfence read the signal.
    read_at: Duration,
}

impl Arrival {
    /// Whether neither the sender nor a nested run gives this signal to the process.
    pub(super) fn missed(self, process: &Descendant) -> bool {
        !self.reach.includes(process) && !process.relayed.contains(self.signal)
    }

    /// Whether the process is too old for a handler of this signal to have started it.
    ///
    /// A handler can be quicker than lockfence, hence the margin. A process in another session gets none, because the lock
    /// is not kept for it if it counts as new.
    pub(super) fn came_after(self, process: &Descendant) -> bool {
        let margin = if process.shares_session() { TOGETHER } else { Duration::ZERO };
        process.began < self.read_at.saturating_sub(margin)
    }
}

/// Who has received a signal.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Reach {
    Lockfence,
    /// The process group of lockfence, from its terminal.
    Keyboard,
    /// The process group of lockfence, from another sender.
    Group,
    /// Every process of a service. Snaps and `systemd-run --scope` leave its cgroup, and then get nothing from systemd.
    Everyone,
}

impl Reach {
    pub(super) fn includes(self, process: &Descendant) -> bool {
        match self {
            Self::Lockfence => false,
            Self::Keyboard | Self::Group => getpgid(Some(process.pid)) == Ok(getpgrp()),
            Self::Everyone => process.shares_cgroup(),
        }
    }
}

pub(super) struct Arrivals {
    in_group: Witness,
    outside: Witness,
    /// The signals to lockfence itself, each with its [`Arrival::read_at`].
    own: Vec<(Received, Duration)>,
    phase: Phase,
}

#[derive(Clone, Copy)]
enum Phase {
    Quiet,
    Gathering { until: Instant },
    Asking { until: Instant },
}

impl Arrivals {
    pub(super) const fn new(in_group: Witness, outside: Witness) -> Self {
        Self { in_group, outside, own: Vec::new(), phase: Phase::Quiet }
    }

    /// Whether lockfence has a signal that [`Self::next`] has not yet returned.
    pub(super) fn are_pending(&mut self, signals: &mut Signals) -> bool {
        self.read_own(signals);
        !self.own.is_empty()
    }

    /// Waits for the next signals. There are none if only a witness got one. Cancelling this loses nothing.
    pub(super) async fn next(&mut self, signals: &mut Signals) -> Vec<Arrival> {
        loop {
            // A copy that stayed unread would later seem to be a signal to lockfence alone.
            self.read_own(signals);
            let until = match self.phase {
                Phase::Quiet if self.has_report() => {
                    self.gather();
                    continue;
                }
                Phase::Quiet => None,
                Phase::Asking { .. } if self.in_group.has_answered() && self.outside.has_answered() => {
                    return self.take();
                }
                Phase::Gathering { until } | Phase::Asking { until } => Some(until),
            };
            tokio::select! {
                biased;
                () = self.in_group.listen() => {}
                () = self.outside.listen() => {}
                () = sleep_until(until.unwrap_or_else(Instant::now)), if until.is_some() => match self.phase {
                    Phase::Gathering { .. } => self.ask(),
                    Phase::Asking { .. } | Phase::Quiet => return self.take(),
                },
                received = signals.next() => self.add(received),
            }
        }
    }

    fn has_report(&self) -> bool {
        self.in_group.seen.iter().chain(&self.outside.seen).next().is_some()
    }

    fn read_own(&mut self, signals: &mut Signals) {
        while let Some(received) = signals.pending() {
            self.add(received);
        }
    }

    fn add(&mut self, received: Received) {
        if self.own.iter().all(|(earlier, _)| earlier.signal != received.signal) {
            self.own.push((received, processes::uptime()));
            self.gather();
        }
    }

    fn gather(&mut self) {
        self.phase = Phase::Gathering { until: Instant::now() + TOGETHER };
    }

    fn ask(&mut self) {
        self.in_group.ask();
        self.outside.ask();
        self.phase = Phase::Asking { until: Instant::now() + ANSWER };
    }

    fn take(&mut self) -> Vec<Arrival> {
        self.phase = Phase::Quiet;
        let [in_group, outside] =
            [&mut self.in_group, &mut self.outside].map(|one| mem::replace(&mut one.seen, SigSet::empty()));
        let arrival = |(Received { signal, from_keyboard }, read_at)| {
            let reach = match (in_group.contains(signal), outside.contains(signal)) {
                _ if from_keyboard => Reach::Keyboard,
                (true, true) => Reach::Everyone,
                (true, false) => Reach::Group,
                // The keeper looks like lockfence to `pidof` and `pkill -f`.
                (false, _) => Reach::Lockfence,
            };
            Arrival { signal, reach, read_at }
        };
        self.own.drain(..).map(arrival).collect()
    }
}
