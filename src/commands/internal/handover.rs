//! `LF.HANDOVER lock [owner token]`: internal. The timer runs it, so that a grant without a client's command obeys the
//! server's rules for writes, and reaches replicas like any other.

use lockfence_core::ids::Owner;
use lockfence_core::owner::OwnerName;

use crate::commands::{LOCK, entry, refuse_on_replica};
use crate::execute::with_lock;
use crate::ffi::{Arg, Call, Command, Ctx, Keys};
use crate::reply::Failure;

pub(super) const COMMAND: Command = Command {
    name: c"lf.handover",
    entry: entry!(run),
    flags: c"write fast",
    arity: -2,
    keys: Keys::Changes,
    args: &[LOCK, Arg::text(c"owner").optional(), Arg::number(c"token").optional()],
    summary: c"Internal: grants a lock to clients that wait for it, by the timer.",
    complexity: c"O(1)",
    categories: "write admin dangerous",
};

/// Serves the queue of the lock `name`. With an owner and a token, that lease is released first if it is still live.
pub(crate) fn run_handover(ctx: Ctx, name: &[u8], release: Option<(&[u8], u64)>) -> Result<(), String> {
    let token = release.map(|(_, token)| token.to_string());
    let mut args = vec![name];
    if let (Some((owner, _)), Some(token)) = (release, &token) {
        args.extend([owner, token.as_bytes()]);
    }
    // S: the server's rules for writes. E: errors as replies. !: what the command replicates is replicated.
    ctx.call_with(c"SE!", c"LF.HANDOVER", &args).error().map_or(Ok(()), Err)
}

fn run(call: &Call<'_>) -> Result<(), Failure> {
    refuse_on_replica()?;
    let undelivered = match call.args {
        [owner, token] => {
            Owner::new(owner).zip(str::from_utf8(token).ok().and_then(|text| text.parse().ok()))
        }
        _ => None,
    };
    with_lock(call.ctx, call.key(), |transaction| match undelivered {
        Some((owner, token)) => {
            let name = OwnerName::new(owner.bytes());
            let holder = transaction.lock.live_holder(name, transaction.now.mono);
            if holder.is_some_and(|holder| holder.token == token) {
                transaction.release(owner);
            }
        }
        None => transaction.serve_queue(),
    })?;
    call.ctx.reply_ok();
    Ok(())
}
