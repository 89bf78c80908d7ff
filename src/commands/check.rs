//! `FENCE.CHECK lock-or-fence token`

use lockfence_core::request::split_fenced;

use super::{LOCK_OR_FENCE, TOKEN, check_token, entry, require_complete_primary};
use crate::ffi::{Call, Command, Key, Keys};
use crate::reply::Failure;

pub(super) const COMMAND: Command = Command {
    name: c"fence.check",
    entry: entry!(run),
    flags: c"readonly fast",
    arity: 3,
    keys: Keys::Reads,
    args: &[LOCK_OR_FENCE, TOKEN],
    summary: c"Checks whether a token is still valid.",
    complexity: c"O(1)",
    categories: "read fast",
};

fn run(call: &Call<'_>) -> Result<(), Failure> {
    let (token, _) = split_fenced("fence.check", call.args, 0)?;
    require_complete_primary()?;
    let mut key = Key::to_read(call.ctx, call.key());
    call.ctx.reply_number(check_token(&mut key, token)?);
    Ok(())
}
