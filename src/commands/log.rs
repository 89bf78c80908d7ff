//! `LOCK.LOG [count | RESET]`

use lockfence_core::incidents::{Entry, Incidents};
use lockfence_core::request::Log;

use super::entry;
use crate::ffi::{Arg, Call, Command, Ctx, Keys};
use crate::reply::{self, Failure};
use crate::state;

pub(super) const COMMAND: Command = Command {
    name: c"lock.log",
    entry: entry!(run),
    flags: c"admin allow-loading allow-stale",
    arity: -1,
    keys: Keys::None,
    args: &[Arg::one_of(c"operation", &[Arg::number(c"count"), Arg::word(c"reset", c"RESET")]).optional()],
    summary: c"Lists the latest rejected tokens, expired leases and breaks.",
    complexity: c"O(N) with N entries listed",
    categories: "admin dangerous slow",
};

fn run(call: &Call<'_>) -> Result<(), Failure> {
    let words: Vec<&[u8]> = call.words_from(1).iter().map(|word| word.bytes()).collect();
    match Log::parse(&words)? {
        Log::Show(count) => state::with(|state| {
            let entries = state.incidents.iter().take(count as usize);
            call.ctx.reply_array(entries.len());
            entries.for_each(|entry| reply_entry(call.ctx, entry));
        }),
        Log::Reset => {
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
