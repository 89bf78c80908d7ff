//! `FENCE.WRITE lock-or-fence token key value [SET options]`

use lockfence_core::error::Refusal;
use lockfence_core::request::{has_deferring_token, split_fenced};

use super::memory_limit::MemoryLimit;
use super::{LOCK_OR_FENCE, TOKEN, advance, check_token, entry, require_complete_primary};
use crate::compat::{key_checks, wait_offset};
use crate::ffi::{Arg, Call, Command, InnerKeys, Key, Keys, ServerStr};
use crate::records::{Value, value};
use crate::reply::Failure;
use crate::{replicas, state};

pub(super) const COMMAND: Command = Command {
    name: c"fence.write",
    entry: entry!(run),
    flags: c"write deny-oom",
    arity: -5,
    keys: Keys::ChangesTwo,
    // The options are those that the server's own SET takes.
    args: &[
        LOCK_OR_FENCE,
        TOKEN,
        Arg::key(c"key"),
        Arg::text(c"value"),
        Arg::text(c"set-option").any_number(),
    ],
    summary: c"Runs SET, unless the token is stale.",
    complexity: c"O(1)",
    categories: "write slow",
};

const NO_SET: &str = "ERR FENCE.WRITE needs the command SET, which this server has renamed or disabled. \
                      FENCE.CALL can run it by its new name";

/// Index of the data key.
const DATA_KEY: usize = 3;
/// Index of the first option of SET.
const OPTIONS: usize = 5;

fn run(call: &Call<'_>) -> Result<(), Failure> {
    if call.ctx.asks_for_keys() {
        call.ctx.report_key(1, Keys::READ_AND_CHANGE);
        call.ctx.report_key(DATA_KEY, data_key_flags(call));
        return Ok(());
    }
    let (token, _) = split_fenced("fence.write", call.args, 2)?;
    require_complete_primary()?;
    if !state::with(|state| state.server_commands.has_set) {
        return Err(Failure::Line(NO_SET.to_owned()));
    }
    let data = call.words_from(DATA_KEY).first().ok_or(Refusal::WrongArity("fence.write"))?;
    if key_checks::are_needed() {
        key_checks::of_write(call.ctx, call.key(), *data, data_key_flags(call))?;
    }
    if data.bytes() == call.key().bytes() {
        return Err(Failure::Line("ERR the data key must not be the lock or fence itself".to_owned()));
    }
    // Overwriting another lock would break it, and the user may have no permission for that.
    if matches!(value(&mut Key::to_inspect(call.ctx, *data)), Value::Lock(_) | Value::Fence(_)) {
        return Err(Failure::WrongType);
    }
    let limit = MemoryLimit::of_write(call.ctx)?;
    let defers = has_deferring_token(call.args);
    let admitted = replicas::admit_deferrable(call.ctx, defers)?;
    let mut key = Key::to_write(call.ctx, call.key());
    check_token(&mut key, token)?;
    admitted.require_receipt(call.ctx, defers)?;
    advance::raise(&mut key, token, None);
    drop(key);
    limit.note_write(call.ctx);
    // Runs as the server, not as the user, who needs permission for FENCE.WRITE and its keys, but not for SET.
    // !: replicated as its effect. 0: in the caller's protocol. E: errors as replies.
    let reply = call.ctx.call(c"!0E", c"SET", call.words_from(DATA_KEY));
    if call.words_from(OPTIONS).iter().any(|option| is_condition(option.bytes())) {
        wait_offset::cover_repeat(call);
    }
    admitted.pass_on(call, &reply, true);
    Ok(())
}

/// Whether an option makes `SET` conditional, like `NX` or `IFEQ`.
/// A retry may then change nothing, and with `GET` the reply does not reveal that.
fn is_condition(option: &[u8]) -> bool {
    option
        .get(..2)
        .is_some_and(|start| start.eq_ignore_ascii_case(b"NX") || start.eq_ignore_ascii_case(b"IF"))
}

/// The permissions needed on the data key: those of `SET` with the same options, so `GET` also requires read access.
fn data_key_flags(call: &Call<'_>) -> u32 {
    if call.words_from(OPTIONS).is_empty() {
        return Keys::OVERWRITE;
    }
    let set = call.ctx.string(b"SET");
    let words: Vec<ServerStr<'_>> =
        std::iter::once(set.get()).chain(call.words_from(DATA_KEY).iter().copied()).collect();
    InnerKeys::of(call.ctx, &words).first_flags().unwrap_or(Keys::OVERWRITE)
}
