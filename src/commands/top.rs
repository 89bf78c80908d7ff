//! `LOCK.TOP [count | RESET]`

use lockfence_core::clock::Instant;
use lockfence_core::hot_locks::{Obstacle, Row};
use lockfence_core::limits::NAME_IN_LOG_BYTES;
use lockfence_core::request::Report;

use super::viewer::Viewer;
use super::{COUNT_OR_RESET, entry, info};
use crate::ffi::{Call, Command, Ctx, Key, Keys};
use crate::reply::{self, Failure};
use crate::{clock, monitor, state};

pub(super) const COMMAND: Command = Command {
    name: c"lock.top",
    entry: entry!(run),
    flags: c"admin allow-loading allow-stale",
    arity: -1,
    keys: Keys::None,
    args: &[COUNT_OR_RESET],
    summary: c"Lists the locks that have cost the most waiting in the last minute.",
    complexity: c"O(N) with N waiting clients",
    categories: "admin dangerous slow",
};

fn run(call: &Call<'_>) -> Result<(), Failure> {
    let (ctx, now) = (call.ctx, clock::now().mono);
    match Report::parse(&call.all_args())? {
        Report::Show(count) => {
            let viewer = Viewer::of(&ctx)?;
            if ctx.reaches_all_slots() {
                note_current_holders(ctx, now);
            }
            state::with(|state| {
                let ranked = state.hot_locks.ranked(&state.queues, now).into_iter();
                let visible =
                    ranked.filter(|row| viewer.may_see(row.db, ctx.string(&name_for_acl(row.lock)).get()));
                let rows: Vec<Row<'_>> = visible.take(count as usize).collect();
                ctx.reply_array(rows.len());
                rows.iter().for_each(|row| reply_row(ctx, row, state.hot_locks.window_ms(now), now));
            });
        }
        Report::Reset => {
            state::with(|state| state.hot_locks.reset(&state.queues, now));
            ctx.reply_ok();
        }
    }
    Ok(())
}

/// The end of a shortened name is unknown, so only a key pattern that accepts any end may show it. A pattern could match the
/// `...` by chance, but cannot contain the space that replaces it.
fn name_for_acl(shortened: &[u8]) -> Vec<u8> {
    match shortened.split_at_checked(NAME_IN_LOG_BYTES) {
        Some((start, [_, ..])) => [start, b" "].concat(),
        _ => shortened.to_vec(),
    }
}

/// A blocked request causes no event while its lock changes hands, or while a holder hangs.
fn note_current_holders(ctx: Ctx, now: Instant) {
    let selected = ctx.db();
    for key in state::with(|state| state.hot_locks.awaited(&state.queues)) {
        ctx.select_db(key.db);
        let name = ctx.string(&key.name);
        let found =
            info::read_lock(&mut Key::to_inspect(ctx, name.get()), now, |lock, _| Obstacle::of(lock, now));
        if let Ok(Some(obstacle)) = found {
            monitor::record_queued((key.db, &key.name), obstacle, now);
        }
    }
    ctx.select_db(selected);
}

fn reply_row(ctx: Ctx, row: &Row<'_>, window_ms: u64, now: Instant) {
    let Row { db, lock, counts, waiters, blocker, .. } = *row;
    let fields = [
        ("db", u64::from(db).into()),
        ("lock", lock.into()),
        ("window-ms", window_ms.into()),
        ("waits", counts.waits.into()),
        ("waited-ms", (counts.waited_us / 1000).into()),
        ("longest-ms", (counts.longest_us / 1000).into()),
        ("refusals", counts.refusals.into()),
        ("timeouts", counts.timeouts.into()),
        ("waiters", (waiters as u64).into()),
        ("holder", blocker.map(|blocker| &*blocker.name).into()),
        ("held-ms", blocker.map_or(0, |blocker| blocker.held_ms).into()),
        ("turned-away-ms", blocker.map_or(0, |blocker| now.since_ms(blocker.at)).into()),
    ];
    reply::map(ctx, &fields);
}
