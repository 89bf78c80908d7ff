//! How long a command may take to end after TERM.

use std::time::Duration;

use crate::args::Run;
use crate::{durations, text};

const DEFAULT: Duration = Duration::from_secs(5);
/// The time for KILL to take effect is a tenth of what is left of the lease, within these limits.
const KILL_MIN: Duration = Duration::from_millis(50);
const KILL_MAX: Duration = Duration::from_millis(500);

fn full(args: &Run) -> Duration {
    args.grace.unwrap_or(DEFAULT)
}

/// How long before the end of `time` the command gets TERM, so that it has ended by then.
pub(super) fn margin(args: &Run, time: Duration) -> Duration {
    full(args).min(time / 3)
}

/// The same for a lease that is not renewed. The default grace leaves time for KILL.
pub(super) fn lease_margin(args: &Run) -> Duration {
    args.grace.unwrap_or(DEFAULT + KILL_MAX).min(args.ttl / 3)
}

/// The grace when the lock is lost, or its renewals go unanswered, and so much is `left` of the lease.
pub(super) fn at_loss(args: &Run, left: Duration) -> Duration {
    if args.grace.is_some() || left.is_zero() {
        return full(args);
    }
    DEFAULT.min(left.saturating_sub((left / 10).clamp(KILL_MIN, KILL_MAX)))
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

#[cfg(test)]
mod tests {
    use clap::Parser as _;

    use super::*;
    use crate::args::{Cli, Command};

    fn grace_ms(options: &str) -> u128 {
        let cli = Cli::parse_from(format!("lockfence run -l lock {options} true").split(' '));
        let Command::Run(args) = cli.command else { panic!("another command") };
        at_loss(&args, lease_margin(&args)).as_millis()
    }

    #[test]
    fn only_the_default_grace_leaves_time_for_kill() {
        let options = ["--ttl 300ms", "--ttl 9s", "--ttl 15s", "--ttl 30s", "--ttl 15s --grace 5s"];
        assert_eq!(options.map(grace_ms), [50, 2700, 4500, 5000, 5000]);
    }
}
