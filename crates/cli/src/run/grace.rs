//! How long a command may take to end after TERM.

use std::time::Duration;

use lockfence_client::Held;

use crate::args::Run;
use crate::{durations, text};

const DEFAULT: Duration = Duration::from_secs(5);

pub(super) fn full(args: &Run) -> Duration {
    args.grace.unwrap_or(DEFAULT)
}

/// How long before the end of `time` the command gets TERM, so that it has ended by then.
pub(super) fn margin(args: &Run, time: Duration) -> Duration {
    full(args).min(time / 3)
}

/// The grace when the lock is lost, or its renewals go unanswered. In the second case KILL must come before the lease ends.
pub(super) fn at_loss(args: &Run, held: &Held) -> Duration {
    let left = held.remaining();
    if args.grace.is_some() || left.is_zero() || fits(args) {
        return full(args);
    }
    // A tenth is for KILL to take effect.
    DEFAULT.min(left - left / 10)
}

pub(super) fn warn_if_too_long(args: &Run) {
    if let Some(excess) = excess(args) {
        text::say(&format!(
            "warning: {excess}: if this machine is cut off, the command can run beside the next holder's"
        ));
    }
}

/// For a command that has ended only after its lease.
pub(super) fn warn_of_overlap(args: &Run) {
    if let Some(excess) = excess(args) {
        text::say(&format!(
            "warning: the command has outlasted its lease, and may have run beside the next holder's; {excess}"
        ));
    }
}

fn excess(args: &Run) -> Option<String> {
    let grace = durations::exact(args.grace.filter(|_| !fits(args))?);
    Some(format!("--grace {grace} is longer than a third of --ttl {}", durations::exact(args.ttl)))
}

fn fits(args: &Run) -> bool {
    margin(args, args.ttl) == full(args)
}
