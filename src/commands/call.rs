//! `FENCE.CALL lock-or-fence token command [arg …]`

use std::ffi::CString;

use lockfence_core::request::{has_deferring_token, split_fenced};
use lockfence_core::text::quoted;

use super::internal::without_blocking;
use super::memory_limit::MemoryLimit;
use super::{LOCK_OR_FENCE, TOKEN, advance, check_token, entry, require_complete_primary};
use crate::compat::{key_checks, wait_offset};
use crate::ffi::{
    Arg, Call, CallReply, Command, Ctx, IN_TRANSACTION, InnerKeys, Key, Keys, ServerStr, Stored,
};
use crate::replicas;
use crate::reply::Failure;
use crate::state::{self, CommandFlags};

pub(super) const COMMAND: Command = Command {
    name: c"fence.call",
    entry: entry!(run),
    flags: c"write",
    arity: -4,
    keys: Keys::ChangesMore,
    args: &[LOCK_OR_FENCE, TOKEN, Arg::text(c"command"), Arg::text(c"arg").any_number()],
    summary: c"Runs a data command as the calling user, unless the token is stale.",
    complexity: c"Same as the command that it runs",
    categories: "write slow",
};

/// Index of the inner command.
const INNER: usize = 3;
/// If a module runs one of these on a non-string value, Valkey returns no reply to it or to the module's next command.
const SILENT: [&str; 2] = ["GETDEL", "GETSET"];
/// A reply of 0 usually means that nothing was replicated, but `HSET` also returns 0 when it updates existing fields.
const REPLICATES_ALWAYS: &[u8] = b"HSET";

fn run(call: &Call<'_>) -> Result<(), Failure> {
    let inner = call.words_from(INNER);
    let Some((command, args)) = inner.split_first() else { return Ok(()) };
    let name = command.bytes();
    if call.ctx.asks_for_keys() {
        call.ctx.report_key(1, Keys::READ_AND_CHANGE);
        if !is_refused(name) {
            InnerKeys::of(call.ctx, inner).report(call.ctx, INNER);
        }
        return Ok(());
    }
    let (token, _) = split_fenced("fence.call", call.args, 1)?;
    require_complete_primary()?;
    if is_refused(name) {
        return Err(Failure::Line(format!("ERR FENCE.CALL does not run {}", quoted(name))));
    }
    let flags = flags_of(call.ctx, name);
    if key_checks::are_needed() || flags.movable_keys {
        key_checks::of_call(call.ctx, call.key(), inner, flags)?;
    }
    let limit = if flags.read_only { MemoryLimit::Applies } else { MemoryLimit::of_write(call.ctx)? };
    let defers = has_deferring_token(call.args);
    let admitted = replicas::admit_deferrable(call.ctx, defers)?;
    let mut key = Key::to_write(call.ctx, call.key());
    check_token(&mut key, token)?;
    if !flags.read_only {
        admitted.require_receipt(call.ctx, defers)?;
    }
    advance::raise(&mut key, token, None);
    drop(key);
    let reply = if flags.of_module && call.ctx.flags() & IN_TRANSACTION == 0 {
        without_blocking(call.ctx, || run_inner(call, name, args, limit))?
    } else {
        run_inner(call, name, args, limit)
    }?;
    if !flags.read_only && reply.is_null_or_zero() && !name.eq_ignore_ascii_case(REPLICATES_ALWAYS) {
        wait_offset::cover_repeat(call);
    }
    admitted.pass_on(call, &reply, !flags.read_only);
    Ok(())
}

/// Looks up a command's flags with `COMMAND INFO`, and caches them if the command exists.
fn flags_of(ctx: Ctx, command: &[u8]) -> CommandFlags {
    /// Index of the flags in an entry of COMMAND INFO.
    const FLAGS: usize = 2;
    let name = command.to_ascii_lowercase();
    if let Some(known) = state::with(|state| state.command_flags.get(&name).copied()) {
        return known;
    }
    let info = ctx.call_with(c"E", c"COMMAND", &[b"INFO", &name]);
    if info.bytes_at(&[0, FLAGS]).is_none() {
        // Either the command is unknown, or COMMAND is disabled. In the second case, assume that it belongs to a module.
        return CommandFlags { of_module: info.error().is_some(), ..CommandFlags::default() };
    }
    let has = |flag: &str| {
        (0..).map_while(|index| info.bytes_at(&[0, FLAGS, index])).any(|other| other == flag.as_bytes())
    };
    let flags = CommandFlags {
        of_module: has("module"),
        read_only: has("readonly"),
        movable_keys: has("movablekeys"),
    };
    // The server ignores everything after a NUL, so caching such names would let the cache grow without bound.
    if !name.contains(&0) {
        state::with(|state| state.command_flags.insert(name, flags));
    }
    flags
}

/// Refuses this module's own commands, because deep nesting would overflow the stack.
/// Also refuses `WAIT` and `WAITAOF`, which cannot block here and crash Valkey 8.1 in a script.
fn is_refused(command: &[u8]) -> bool {
    let families: [&[u8]; 4] = [b"LOCK.", b"FENCE.", b"LF.", b"WAIT"];
    families
        .iter()
        .any(|family| command.get(..family.len()).is_some_and(|start| start.eq_ignore_ascii_case(family)))
}

fn run_inner(
    call: &Call<'_>,
    name: &[u8],
    args: &[ServerStr<'_>],
    limit: MemoryLimit,
) -> Result<CallReply, Failure> {
    let is_silent = SILENT.iter().any(|silent| name.eq_ignore_ascii_case(silent.as_bytes()));
    if let Some(data) = args.first().filter(|_| is_silent)
        && !matches!(Key::to_inspect(call.ctx, *data).stored(), Stored::Nothing | Stored::String)
    {
        return Err(Failure::WrongType);
    }
    let command = CString::new(name).map_err(|_| format!("ERR unknown command {}", quoted(name)))?;
    // C: as the calling user. S: the server's rules for writes, and no command that scripts may not run. M: the memory limit.
    // E: errors as replies. 0: in the caller's protocol. !: replicated as its effects.
    let modes = if limit == MemoryLimit::Lifted { c"CSE0!" } else { c"CSME0!" };
    let reply = call.ctx.call(modes, &command, args);
    let error = reply.error();
    if error.is_none() {
        limit.note_write(call.ctx);
    }
    if error.is_some_and(|line| line.starts_with("ERR acl verification failed")) {
        // Redis 7.0 does not say NOPERM.
        let line = format!(
            "NOPERM this user has no permissions to run the {} command or to use its keys",
            quoted(name)
        );
        return Err(Failure::Line(line));
    }
    Ok(reply)
}
