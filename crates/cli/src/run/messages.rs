//! What `run` says about its lock.

use std::time::Duration;

use crate::args::Run;
use crate::failure::{Failure, LOST};
use crate::text;

/// After this time a person wants to know why nothing happens.
pub(super) const SILENCE: Duration = Duration::from_secs(1);

pub(super) fn lost(args: &Run, what: &str) -> Failure {
    Failure::new(LOST, about(args, what))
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
    format!("lock \"{}\" {what}", text::one_line(args.lock.display()))
}
