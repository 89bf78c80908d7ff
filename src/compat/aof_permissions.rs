//! Many servers replay the transactions of their AOF as the user `default`, and skip each command that it may not run
//! (redis#14541, valkey#3983). The AOF has a transaction wherever one step made several changes, such as a write that raises a
//! fence.
//!
//! The module does not change ACLs. It warns in advance, and grants no locks after a load that skipped commands.

use crate::ffi::{Ctx, Level, has_aof, log, server_version};
use crate::state::{self, ErrorCounts};

const AT_RISK: &str = "WARNING: the next start may skip transactions of the AOF, with locks and fenced writes, because \
                       this server replays them as the user default. Give that user all rights in the configuration; \
                       \"user default off ~* &* +@all\" does so and allows no login";
/// Examples of what the module writes to the AOF. The key `?` is unlikely to match any ACL pattern except `~*`.
const SAMPLES: [&str; 4] = ["LF.LOG ? changes", "SET ? value", "UNLINK ?", "SELECT 0"];

/// Records at module load whether this version has the bug. That only controls the warning: AOF loads are always checked.
pub(crate) fn prepare(ctx: Ctx) {
    let is_fixed = match (ctx.is_valkey(), server_version()) {
        (true, [8, 1, patch]) => patch >= 10,
        (true, [9, 0, patch]) => patch >= 6,
        (true, version) => version >= [9, 1, 2],
        (false, version) => version >= [8, 4, 4],
    };
    state::with(|state| state.aof.needs_permissions = !is_fixed);
}

/// Warns if the user `default` could not replay the AOF. The cron polls this, because ACL changes fire no event.
pub(crate) fn check_default_user(ctx: Ctx) {
    let is_at_risk = state::with(|state| state.aof.needs_permissions)
        && has_aof()
        && SAMPLES.iter().any(|command| ctx.denies("default", command));
    let has_warned = state::with(|state| std::mem::replace(&mut state.aof.is_at_risk, is_at_risk));
    if is_at_risk && !has_warned {
        log(Level::Warning, AT_RISK);
    }
}

pub(crate) fn begin_load(ctx: Ctx) {
    let errors = count_errors(ctx);
    state::with(|state| state.aof.errors_before_load = Some(errors));
}

/// After a load of any kind. Returns a sentence for the log if the server has skipped commands.
pub(crate) fn end_load(ctx: Ctx) -> Option<String> {
    let before = state::with(|state| state.aof.errors_before_load.take())?;
    let after = count_errors(ctx);
    // A skipped command increases both counts.
    // Neither is enough alone: clients can be denied during a load, and a replayed command can fail for other reasons.
    let denied = after.denied.saturating_sub(before.denied);
    let skipped = denied.min(after.replayed.saturating_sub(before.replayed));
    (skipped > 0).then(|| {
        format!(
            "the server skipped {skipped} commands of its AOF, because the user default may not run them. A rewrite or \
             a failover makes the loss permanent: follow \"The server skips parts of its AOF\" in server-faults.md now"
        )
    })
}

fn count_errors(ctx: Ctx) -> ErrorCounts {
    let count = |section, field| {
        let text = ctx.server_info(section, field).unwrap_or_default();
        text.trim_start_matches("count=").parse().unwrap_or(0)
    };
    ErrorCounts {
        denied: count(c"errorstats", c"errorstat_NOPERM"),
        replayed: count(c"stats", c"unexpected_error_replies"),
    }
}
