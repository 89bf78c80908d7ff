//! What `run` says about its lock.

use std::io::{self, ErrorKind};
use std::path::Path;
use std::time::Duration;

use nix::unistd::Pid;

use crate::args::Run;
use crate::failure::{Failure, LOST, NOT_EXECUTABLE, NOT_FOUND, USE_A_SHELL};
use crate::{misplaced, text};

/// After this time a person wants to know why nothing happens.
pub(super) const SILENCE: Duration = Duration::from_secs(1);

pub(super) fn lost(args: &Run, what: &str) -> Failure {
    Failure::new(LOST, about(args, what))
}

pub(super) fn stopped(is_stopped: bool) -> &'static str {
    if is_stopped { "the command was stopped" } else { "the command could not be stopped" }
}

/// The end of a message about a lost lock.
pub(super) fn survivors(rest: &[Pid]) -> String {
    if rest.is_empty() { String::new() } else { format!("; these processes still run: {}", listed(rest)) }
}

pub(super) fn listed(processes: &[Pid]) -> String {
    processes.iter().map(Pid::to_string).collect::<Vec<_>>().join(" ")
}

pub(super) fn detail(args: &Run, what: &str) {
    if args.verbose {
        say(args, what);
    }
}

pub(super) fn say(args: &Run, what: &str) {
    text::say(&about(args, what));
}

pub(super) fn about(args: &Run, what: &str) -> String {
    let names = Vec::from_iter(args.locks.iter().map(|lock| format!("\"{}\"", misplaced::shown(lock))));
    let subject = if names.len() == 1 { "lock" } else { "lock group" };
    format!("{subject} {} {what}", names.join(", "))
}

pub(super) fn cannot_run(program: &Path, error: &io::Error) -> Failure {
    let name = text::one_line(program.display());
    if name.contains("://") && !name.contains(' ') && !program.exists() {
        // It may have a password.
        return Failure::new(NOT_FOUND, "cannot run an address: write --node before each one");
    }
    let message = format!("cannot run {name}: {error}");
    if error.kind() != ErrorKind::NotFound {
        return Failure::new(NOT_EXECUTABLE, message);
    }
    let hint = match (program.is_file(), name.contains('/')) {
        (true, true) => "its interpreter is missing: check the #! line, also for a Windows line end",
        (true, false) => "for the file in this folder, write ./ before its name",
        (false, _) if name.contains(' ') => USE_A_SHELL,
        (false, _) => return Failure::new(NOT_FOUND, message),
    };
    Failure::new(NOT_FOUND, format!("{message}; {hint}"))
}
