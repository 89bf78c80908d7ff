//! `LF.RESUME`: an administrator accepts that changes are missing. See [`crate::incomplete`].

use crate::commands::entry;
use crate::ffi::{Call, Command, Keys};
use crate::incomplete;
use crate::reply::Failure;

pub(super) const COMMAND: Command = Command {
    name: c"lf.resume",
    entry: entry!(run),
    flags: c"write admin",
    arity: 1,
    keys: Keys::None,
    args: &[],
    summary: c"Lets a server that answers INCOMPLETE grant locks again.",
    complexity: c"O(1)",
    categories: "write admin dangerous",
};

fn run(call: &Call<'_>) -> Result<(), Failure> {
    let unapplied = incomplete::leave("LF.RESUME");
    if unapplied > 0 {
        // The next start replays the unapplied changes from the AOF, so it must replay this command too.
        call.ctx.replicate_verbatim();
    }
    call.ctx.reply_ok();
    Ok(())
}
