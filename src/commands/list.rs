//! `LOCK.LIST cursor [MATCH pattern] [COUNT n]`

use lockfence_core::clock::Instant;
use lockfence_core::listing::{Candidate, Page};
use lockfence_core::queue::Queue;
use lockfence_core::request::List;
use lockfence_core::summary::Summary;

use super::viewer::Viewer;
use super::{entry, info};
use crate::ffi::{Arg, Call, Command, Ctx, Key, Keys, is_in_foreign_slot};
use crate::reply::{self, Failure};
use crate::{clock, state};

pub(super) const COMMAND: Command = Command {
    name: c"lock.list",
    entry: entry!(run),
    flags: c"readonly",
    arity: -2,
    keys: Keys::Database,
    args: &[
        Arg::number(c"cursor"),
        Arg::text(c"pattern").after(c"MATCH").optional(),
        Arg::number(c"n").after(c"COUNT").optional(),
    ],
    summary: c"Iterates over the locks that are held or awaited.",
    complexity: c"O(1) for every call. O(N) for a complete iteration, with N locks that were recently used",
    categories: "read slow",
};

fn run(call: &Call<'_>) -> Result<(), Failure> {
    let words = call.all_args();
    let request = List::parse(&words)?;
    let (ctx, now) = (call.ctx, clock::now().mono);
    if !ctx.reaches_all_slots() {
        return Err(Failure::Line("ERR in a cluster, LOCK.LIST cannot run inside MULTI".to_owned()));
    }
    let viewer = Viewer::of(&ctx)?;
    let page = state::with(|state| Page::new(&request, ctx.db(), &state.queues, &state.idle_schedule, now));
    let (cursor, entries) = page.entries(|candidate| look_up(ctx, &viewer, candidate, now));
    ctx.reply_array(2);
    ctx.reply_bytes(cursor.to_string().as_bytes());
    ctx.reply_array(entries.len());
    for (name, summary) in entries {
        let fields = info::fields(&summary);
        reply::begin_map(ctx, &[("lock", name.into())], fields.len());
        reply::fields(ctx, &fields);
    }
    Ok(())
}

/// `None` if the candidate is not to be listed.
fn look_up(ctx: Ctx, viewer: &Viewer<'_>, candidate: &Candidate, now: Instant) -> Option<Summary> {
    let name = ctx.string(&candidate.name);
    if is_in_foreign_slot(name.get()) {
        return None;
    }
    let found = info::read_lock(&mut Key::to_inspect(ctx, name.get()), now, |lock, queue| {
        candidate.entry(lock, queue.map_or(0, Queue::len), now)
    });
    found.ok()??.filter(|_| viewer.may_see(ctx.db(), name.get()))
}
