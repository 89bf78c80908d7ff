//! `LF.INCOMPLETE`: internal. A primary says that its data lacks changes. See [`crate::incomplete`].

use crate::commands::{entry, refuse_clients};
use crate::ffi::{Call, Command, Keys};
use crate::reply::Failure;
use crate::{incomplete, state};

pub(super) const COMMAND: Command = Command {
    name: c"lf.incomplete",
    entry: entry!(run),
    flags: c"write admin",
    arity: 1,
    keys: Keys::None,
    args: &[],
    summary: c"Internal: tells a replica that its primary has missed changes of locks.",
    complexity: c"O(1)",
    categories: "write admin dangerous",
};

fn run(call: &Call<'_>) -> Result<(), Failure> {
    refuse_clients(call.ctx, "LF.INCOMPLETE")?;
    if state::with(|state| state.unapplied_changes == 0) {
        incomplete::enter(call.ctx, "the primary could not apply a change, and needs the remedy first");
        // An older LF.RESUME in the AOF must not end this state at the next start.
        call.ctx.replicate_verbatim();
    }
    call.ctx.reply_ok();
    Ok(())
}
