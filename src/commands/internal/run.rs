//! `LF.RUN`: internal. Lets FENCE.CALL run a command of another module inside a script.
//!
//! The server crashes if a module runs a command that blocks its client, such as `VSIM`. Waiting would be unsafe too, because
//! the write could come long after the token check. Inside a script, such a command either completes at once or is refused.

use crate::commands::entry;
use crate::ffi::{Call, Command, Ctx, Keys, run_pending};
use crate::reply::Failure;

pub(super) const COMMAND: Command = Command {
    name: c"lf.run",
    entry: entry!(run),
    flags: c"admin",
    arity: 1,
    keys: Keys::None,
    args: &[],
    summary: c"Internal: continues a FENCE.CALL inside a script.",
    complexity: c"O(1)",
    categories: "admin dangerous",
};

/// Runs `work` where no command can block.
pub(in crate::commands) fn without_blocking<R>(ctx: Ctx, work: impl Fn() -> R) -> Result<R, String> {
    ctx.inside_script("return redis.call('LF.RUN')", work).map_err(|cause| {
        format!("ERR without EVAL, FENCE.CALL runs commands of other modules only in MULTI ({cause})")
    })
}

fn run(call: &Call<'_>) -> Result<(), Failure> {
    if !run_pending() {
        return Err(Failure::Line("ERR LF.RUN is internal to lockfence".to_owned()));
    }
    call.ctx.reply_ok();
    Ok(())
}
