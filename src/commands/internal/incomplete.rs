//! `LF.INCOMPLETE`: internal. A primary or an AOF says that its data lacks changes. See [`crate::incomplete`].

use redis_module::raw;

use crate::commands::{entry, refuse_clients};
use crate::ffi::{Call, Command, Keys};
use crate::incomplete;
use crate::reply::Failure;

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
    if !incomplete::is_on() {
        let cause = if call.ctx.flags() & raw::REDISMODULE_CTX_FLAGS_LOADING == 0 {
            "the primary could not apply a change, and needs the remedy first"
        } else {
            "the AOF shows that an earlier run could not apply a change"
        };
        incomplete::enter(call.ctx, cause);
        // Append this to the AOF, so that replaying an earlier LF.RESUME does not leave the state cleared after a restart.
        call.ctx.replicate_verbatim();
    }
    call.ctx.reply_ok();
    Ok(())
}
