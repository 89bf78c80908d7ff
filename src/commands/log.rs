//! `LOCK.LOG [count | RESET]`

use lockfence_core::incidents::{Entry, Incidents};
use lockfence_core::request::Report;

use super::{COUNT_OR_RESET, entry};
use crate::ffi::{Call, Command, Ctx, Keys};
use crate::reply::{self, Failure};
use crate::state;

pub(super) const COMMAND: Command = Command {
    name: c"lock.log",
    entry: entry!(run),
    flags: c"admin allow-loading allow-stale",
    arity: -1,
    keys: Keys::None,
    args: &[COUNT_OR_RESET],
    summary: c"Lists the latest rejected tokens, expired leases and breaks.",
    complexity: c"O(N) with N entries listed",
    categories: "admin dangerous slow",
};

fn run(call: &Call<'_>) -> Result<(), Failure> {
    match Report::parse(&call.all_args())? {
        Report::Show(count) => state::with(|state| {
            let entries = state.incidents.iter().take(count as usize);
            call.ctx.reply_array(entries.len());
            entries.for_each(|entry| reply_entry(call.ctx, entry));
        }),
        Report::Reset => {
            state::with(|state| state.incidents = Incidents::default());
            call.ctx.reply_ok();
        }
    }
    Ok(())
}

fn reply_entry(ctx: Ctx, Entry { incident, count, first, last }: &Entry) {
    let fields = [
        ("event", incident.kind.name().into()),
        ("count", (*count).into()),
        ("first-ms", (first.micros() / 1000).into()),
        ("last-ms", (last.micros() / 1000).into()),
        ("db", u64::from(incident.db).into()),
        ("lock", (&*incident.lock).into()),
        ("token", incident.token.into()),
        ("holder", incident.holder.as_deref().into()),
        ("client", incident.client.address.as_deref().into()),
        ("user", incident.client.user.as_deref().into()),
    ];
    reply::map(ctx, &fields);
}
