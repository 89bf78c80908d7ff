//! The process between lockfence and its command. If lockfence is killed, the keeper kills the work, which would otherwise
//! outlast the lease.
//!
//! The keeper is a subreaper, so no process of the work can leave its tree. It has a session of its own, so a signal to the
//! process group of lockfence does not reach it. Another group in the same session would not do: a parent there lets Ctrl-Z
//! stop a command that no shell can resume, as under `ssh -t`.
//!
//! The command stays in the group of lockfence, so that it can use the terminal, and Ctrl-C and Ctrl-Z reach both.

use std::ffi::{OsStr, OsString};
use std::io::{self, ErrorKind, Read as _, Write as _};
use std::net::Shutdown;
use std::os::unix::ffi::OsStrExt as _;
use std::os::unix::net::UnixStream;
use std::os::unix::process::{CommandExt as _, ExitStatusExt as _};
use std::process::{Command, ExitStatus};
use std::thread;
use std::time::Instant;

use nix::errno::Errno;
use nix::sys::prctl;
use nix::sys::signal::{SigHandler, SigSet, SigmaskHow, Signal, kill, signal};
use nix::sys::signalfd::SignalFd;
use nix::sys::wait::{WaitPidFlag, waitpid};
use nix::unistd::{ForkResult, Pid, fork, getpid, getppid, setsid};
use signal_hook::low_level::exit;

use super::processes::{self, Descendant, KEEPER_NAME, KILL_AGAIN, KILLED};
use super::witness::{self, Witness};
use crate::failure::USAGE;

/// The keeper, as lockfence sees it. It sends SIGCHLD to lockfence whenever one of its own children has ended.
pub(crate) struct Keeper {
    /// `None` once it has been reaped.
    pid: Option<Pid>,
    /// The keeper writes the PIDs of the command and the shell here, and later the command's status.
    reports: UnixStream,
    /// The PID of the [witness] in the group of lockfence, once the keeper has reported it.
    shell: Option<Pid>,
    /// Where that shell and the keeper report the signals that they get.
    signals_of_shell: UnixStream,
    signals_of_keeper: UnixStream,
    /// Until the command starts: takes the environment to its process, and brings back the error of `exec`.
    gate: Option<UnixStream>,
    /// Whether it ends before lockfence: it is dismissed, or no command has started.
    is_ending: bool,
    /// Children from before a shell became lockfence by `exec`, such as a logger.
    inherited: Vec<Pid>,
}

/// The other ends of the sockets in [`Keeper`].
struct Ends {
    reports: UnixStream,
    gate: UnixStream,
    shell: UnixStream,
    signals: UnixStream,
}

impl Keeper {
    /// Forks the keeper, which forks the command's process. That waits for [`Self::start_command`], so both forks overlap with
    /// the request for the lock.
    ///
    /// # Safety
    /// This process must have only one thread.
    pub(crate) unsafe fn fork(words: &[OsString]) -> io::Result<Self> {
        // The parent may have blocked or ignored this signal. The lock would then outlast the command forever.
        SigSet::from(Signal::SIGCHLD).thread_unblock()?;
        // SAFETY: this installs no handler.
        unsafe { signal(Signal::SIGCHLD, SigHandler::SigDfl) }?;
        let has_children = waitpid(None, Some(WaitPidFlag::WNOHANG)).is_ok();
        let inherited = if has_children { processes::all_below() } else { Vec::new() };
        let ((reports, keepers_end), (gate, commands_end)) = (UnixStream::pair()?, UnixStream::pair()?);
        let (signals_of_shell, shell) = UnixStream::pair()?;
        let (signals_of_keeper, signals) = UnixStream::pair()?;
        let lockfence = getpid();
        // SAFETY: the caller has only one thread.
        let ForkResult::Parent { child } = unsafe { fork() }? else {
            drop((reports, gate, signals_of_shell, signals_of_keeper));
            let kept =
                keep(lockfence, words, Ends { reports: keepers_end, gate: commands_end, shell, signals });
            exit(kept.map_or(USAGE.into(), |()| 0));
        };
        Ok(Self {
            pid: Some(child),
            reports,
            shell: None,
            signals_of_shell,
            signals_of_keeper,
            gate: Some(gate),
            is_ending: true,
            inherited,
        })
    }

    /// Executes the command with this environment, and returns its PID.
    pub(super) fn start_command(&mut self, environment: &[(OsString, OsString)]) -> io::Result<Pid> {
        // If the keeper ends first, its children become those of lockfence.
        prctl::set_child_subreaper(true)?;
        let words = environment.iter().flat_map(|(name, value)| [name.as_bytes(), value.as_bytes()]);
        let command = self.open_gate(&Vec::from_iter(words).join(&0))?;
        self.is_ending = false;
        Ok(command)
    }

    fn open_gate(&mut self, environment: &[u8]) -> io::Result<Pid> {
        let mut gate = self.gate.take().ok_or(ErrorKind::AlreadyExists)?;
        let command = read_number(&self.reports).map(Pid::from_raw);
        let command = command.ok_or_else(|| io::Error::other("its process could not be created"))?;
        self.shell = read_number(&self.reports).filter(|pid| *pid > 0).map(Pid::from_raw);
        self.reports.set_nonblocking(true)?;
        // After Ctrl-Z, only lockfence may have been resumed.
        let _ = kill(command, Signal::SIGCONT);
        // This fails if a signal has ended the process, which its status then shows.
        let _ = gate.write_all(environment).and_then(|()| gate.shutdown(Shutdown::Write));
        read_number(&gate).map_or(Ok(command), |errno| Err(io::Error::from_raw_os_error(errno)))
    }

    /// The witness in the process group of lockfence, and the one outside it. Call this once the command has started.
    pub(super) fn witnesses(&self) -> io::Result<(Witness, Witness)> {
        Ok((
            Witness::new(self.shell, &self.signals_of_shell)?,
            Witness::new(self.pid, &self.signals_of_keeper)?,
        ))
    }

    /// Once the shell has ended, its PID may belong to another process.
    fn running_shell(&self) -> Option<Pid> {
        self.shell.filter(|_| witness::is_running(&self.signals_of_shell))
    }

    /// Reaps the children of lockfence, and returns the command's status if there is news of it.
    pub(super) fn reap(&mut self) -> Option<ExitStatus> {
        let mut own_status = None;
        while let Ok(Some((pid, status))) = processes::ended_child() {
            self.inherited.retain(|inherited| *inherited != pid);
            if self.pid.take_if(|keeper| *keeper == pid).is_some() {
                own_status = Some(status);
            }
        }
        // A keeper that is killed takes the command with it.
        read_number(&self.reports).map(ExitStatus::from_raw).or(own_status)
    }

    /// The processes of the work.
    pub(super) fn processes(&self) -> Vec<Descendant> {
        let others = Vec::from_iter(self.inherited.iter().copied().chain(self.running_shell()));
        processes::descendants(&others, self.pid)
    }

    /// From now on, the remaining processes may outlive lockfence.
    pub(super) fn dismiss(&mut self) {
        if let Some(pid) = self.pid {
            let _ = kill(pid, Signal::SIGKILL);
        }
        self.is_ending = true;
    }
}

impl Drop for Keeper {
    /// Leaves no zombie, because the first process of a container may never reap one.
    fn drop(&mut self) {
        if self.gate.is_some() {
            // Without an environment, the command's process exits.
            let _ = self.open_gate(&[]);
        }
        let shell = self.running_shell();
        if let Some(shell) = shell {
            let _ = kill(shell, Signal::SIGKILL);
        }
        // If the keeper has not reaped the shell, lockfence inherits it.
        for pid in [self.pid, shell].into_iter().flatten().filter(|_| self.is_ending) {
            while waitpid(pid, None) == Err(Errno::EINTR) {}
        }
    }
}

fn read_number(mut from: &UnixStream) -> Option<i32> {
    let mut bytes = [0; 4];
    from.read_exact(&mut bytes).ok().map(|()| i32::from_ne_bytes(bytes))
}

/// A failure means that lockfence has ended.
fn write_number(mut to: &UnixStream, number: i32) {
    let _ = to.write_all(&number.to_ne_bytes());
}

/// The keeper's life. It ends with its last child, or soon after lockfence.
fn keep(lockfence: Pid, words: &[OsString], ends: Ends) -> io::Result<()> {
    let Ends { reports, gate, shell, signals: signal_reports } = ends;
    let mask = SigSet::all().thread_swap_mask(SigmaskHow::SIG_SETMASK)?;
    prctl::set_name(KEEPER_NAME)?;
    prctl::set_child_subreaper(true)?;
    prctl::set_pdeathsig(Signal::SIGCHLD)?;
    // SAFETY: a forked process has only one thread.
    let ForkResult::Parent { child: command } = unsafe { fork() }? else {
        if let Err(error) = execute(words, &gate, mask) {
            write_number(&gate, error.raw_os_error().unwrap_or(Errno::EINVAL as i32));
        }
        exit(USAGE.into());
    };
    drop(gate);
    let shell = witness::start_shell(shell);
    setsid()?;
    signal_reports.set_nonblocking(true)?;
    let signals = SignalFd::new(&SigSet::all())?;
    write_number(&reports, command.as_raw());
    write_number(&reports, shell.map_or(0, Pid::as_raw));
    while getppid() == lockfence {
        match processes::ended_child() {
            Ok(Some((pid, status))) => {
                if pid == command {
                    write_number(&reports, status.into_raw());
                }
                let _ = kill(lockfence, Signal::SIGCHLD);
            }
            Ok(None) => await_signal(&signals, lockfence, &signal_reports),
            Err(_no_child_is_left) => return Ok(()),
        }
    }
    kill_all();
    Ok(())
}

/// A signal from the work to its parent is meant for lockfence. Other senders, such as `pkill -f`, reach lockfence themselves,
/// so the keeper is only a witness of their signals.
fn await_signal(signals: &SignalFd, lockfence: Pid, reports: &UnixStream) {
    let Ok(Some(info)) = signals.read_signal() else { return };
    let sender = Pid::from_raw(info.ssi_pid.cast_signed());
    match Signal::try_from(info.ssi_signo.cast_signed()) {
        Ok(Signal::SIGCHLD) | Err(_) => {}
        Ok(signal) if sender != lockfence && processes::all_below().contains(&sender) => {
            let _ = kill(lockfence, signal);
        }
        Ok(signal) => witness::report(reports, signal),
    }
}

/// There is no grace, because only lockfence knew how much is left of the lease.
fn kill_all() {
    let begin = Instant::now();
    while begin.elapsed() < KILLED {
        for pid in processes::all_below() {
            let _ = kill(pid, Signal::SIGKILL);
        }
        thread::sleep(KILL_AGAIN);
        while let Ok(Some(_)) = processes::ended_child() {}
        if processes::ended_child().is_err() {
            return;
        }
    }
}

/// Waits for the environment, and becomes the command. Returns `Ok` if the command is not to run.
fn execute(words: &[OsString], mut gate: &UnixStream, mask: SigSet) -> io::Result<()> {
    prctl::set_pdeathsig(Signal::SIGKILL)?;
    mask.thread_set_mask()?;
    let mut environment = Vec::new();
    gate.read_to_end(&mut environment)?;
    let Some((program, arguments)) = words.split_first().filter(|_| !environment.is_empty()) else {
        return Ok(());
    };
    let mut command = Command::new(program);
    command.args(arguments).env_clear();
    let mut parts = environment.split(|byte| *byte == 0).map(OsStr::from_bytes);
    while let (Some(name), Some(value)) = (parts.next(), parts.next()) {
        command.env(name, value);
    }
    Err(command.exec())
}
