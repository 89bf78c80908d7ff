//! What a check says about a server that does not pass it.

use std::borrow::Cow;
use std::time::Duration;

use lockfence_client::admin::NoAnswer;

use crate::{durations, failure};

pub(super) struct Remark<'a> {
    pub(super) server: &'a str,
    pub(super) check: &'static str,
    pub(super) problem: Problem,
}

pub(super) struct Problem {
    pub(super) verdict: Verdict,
    pub(super) message: String,
    pub(super) remedy: Cow<'static, str>,
}

/// Only a finding changes the exit code.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Verdict {
    Finding,
    /// A risk that a setup may take on purpose.
    Note,
    NotChecked,
}

pub(super) fn report(
    verdict: Verdict,
    message: impl Into<String>,
    remedy: impl Into<Cow<'static, str>>,
) -> Result<(), Problem> {
    Err(Problem { verdict, message: message.into(), remedy: remedy.into() })
}

pub(super) fn finding(
    message: impl Into<String>,
    remedy: impl Into<Cow<'static, str>>,
) -> Result<(), Problem> {
    report(Verdict::Finding, message, remedy)
}

pub(super) fn note(message: impl Into<String>, remedy: impl Into<Cow<'static, str>>) -> Result<(), Problem> {
    report(Verdict::Note, message, remedy)
}

pub(super) fn not_checked(why: impl ToString, remedy: &'static str) -> Problem {
    Problem { verdict: Verdict::NotChecked, message: why.to_string(), remedy: remedy.into() }
}

/// No permission helps if the server does not know the command.
pub(super) fn refused(why: &NoAnswer, permission: &'static str) -> Problem {
    not_checked(why, if why.kind().is_unknown_command() { failure::RENAMED } else { permission })
}

pub(super) fn shown(ms: i64) -> String {
    durations::shown(Duration::from_millis(ms.unsigned_abs()))
}
