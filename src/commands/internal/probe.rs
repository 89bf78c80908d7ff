//! `LF.PROBE`: internal. It does nothing, but the server refuses it at the memory limit.

use crate::commands::entry;
use crate::ffi::{Call, Command, Ctx, Keys};
use crate::reply::Failure;

pub(super) const COMMAND: Command = Command {
    name: c"lf.probe",
    entry: entry!(run),
    flags: c"deny-oom fast admin",
    arity: 1,
    keys: Keys::None,
    args: &[],
    summary: c"Internal: fails if the server is out of memory.",
    complexity: c"O(1)",
    categories: "admin dangerous",
};

/// Whether the server was out of memory when the running transaction or script began.
/// The context's OOM flag shows only the current state, which can change between commands.
pub(in crate::commands) fn began_out_of_memory(ctx: Ctx) -> bool {
    // M: the memory limit. E: errors as replies.
    ctx.call(c"ME", COMMAND.name, &[]).error().is_some_and(|line| line.starts_with("OOM"))
}

fn run(call: &Call<'_>) -> Result<(), Failure> {
    call.ctx.reply_ok();
    Ok(())
}
