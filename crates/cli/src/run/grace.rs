//! How long a command may take to end after TERM.

use std::time::Duration;

use crate::args::Run;
use crate::durations;
use crate::failure::{Failure, USAGE};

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

/// Refuses a grace that would end after the lease. In an outage, the command gets TERM only in the last third of the ttl.
pub(super) fn check(args: &Run) -> Result<(), Failure> {
    let Some(grace) = args.grace.filter(|grace| *grace > args.ttl / 3) else { return Ok(()) };
    let longest = Duration::from_millis(durations::ms(args.ttl / 3));
    let [grace, ttl, needed, longest] = [grace, args.ttl, grace.saturating_mul(3), longest]
        .map(|time| durations::exact(time).replace(' ', ""));
    let message = format!(
        "--grace {grace} is longer than a third of --ttl {ttl}, so the command could run beside the next holder's: \
         use --ttl {needed}, or --grace {longest}"
    );
    Err(Failure::new(USAGE, message))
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
