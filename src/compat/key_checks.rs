//! The key checks that `FENCE.WRITE` and `FENCE.CALL` make themselves where `getkeys-api` is unsafe ([`KeyLookup::Fixed`]).
//!
//! The server replicates pending commands after every module callback, including a key lookup.
//! That crashes it if the lookup runs on an I/O thread, or between a command and its replication.
//!
//! Where it is safe, `getkeys-api` is preferred, because it lets the server refuse a transaction before it begins.

use lockfence_core::text::quoted;
use redis_module::raw;

use crate::ffi::{Ctx, InnerKeys, KeyLookup, ServerStr, ServerString, hash_tag_of, server_version, slot_of};
use crate::reply::Failure;
use crate::state::{self, CommandFlags};

// These must match the server's own errors, because cluster clients act on them.
const CROSS_SLOT: &str = "CROSSSLOT Keys in request don't hash to the same slot";
const TRY_AGAIN: &str = "TRYAGAIN Multiple keys request during rehashing of slot";

/// Uses `getkeys-api` only if the server is known to look up keys on its main thread, and never after the command has run.
pub(crate) fn choose_lookup(ctx: Ctx) -> KeyLookup {
    let [major, minor, _] = server_version();
    let is_safe = if (major, minor) <= (7, 4) {
        true
    } else if ctx.is_valkey() {
        // I/O threads look up keys only in a cluster. CONFIG SET can start them at any time, so no cluster is safe.
        (major, minor) <= (9, 1) && !is_cluster(ctx)
    } else {
        // I/O threads look up the keys of every command, but cannot be enabled at runtime.
        // From 8.6, HOTKEYS looks up keys after a command has run.
        (major, minor) <= (8, 4) && ctx.setting("io-threads").as_deref() == Some("1")
    };
    if is_safe { KeyLookup::Asks } else { KeyLookup::Fixed }
}

pub(crate) fn are_needed() -> bool {
    state::with(|state| state.key_lookup == KeyLookup::Fixed)
}

/// FENCE.WRITE. The server has checked the slots of both keys, and the permission to write them.
pub(crate) fn of_write(
    ctx: Ctx,
    lock: ServerStr<'_>,
    data: ServerStr<'_>,
    data_flags: u32,
) -> Result<(), Failure> {
    let denied = |key: ServerStr<'_>| {
        format!("NOPERM this user has no permissions to read the key {}", quoted(key.bytes()))
    };
    // A user whose permissions are unknown (`None`) may still write, but may not read the old value with GET.
    if ctx.user_may_read(lock) == Some(false) {
        return Err(denied(lock).into());
    }
    if data_flags & raw::REDISMODULE_CMD_KEY_ACCESS != 0 && ctx.user_may_read(data) != Some(true) {
        return Err(denied(data).into());
    }
    refuse_multi_in_moving_slot(ctx, lock)
}

/// FENCE.CALL. The server has checked the lock, and checks the permissions of `command` when it runs.
///
/// A command with movable keys needs this on any server: the module API misses some of those, such as the keys of MSETEX.
pub(crate) fn of_call(
    ctx: Ctx,
    lock: ServerStr<'_>,
    command: &[ServerStr<'_>],
    flags: CommandFlags,
) -> Result<(), Failure> {
    let Some(slot) = slot_of(lock).filter(|_| is_cluster(ctx)) else { return Ok(()) };
    let movable = if flags.movable_keys { all_keys(ctx, command) } else { Vec::new() };
    let mut keys = vec![lock];
    keys.extend(InnerKeys::of(ctx, command).positions().filter_map(|position| command.get(position)));
    keys.extend(movable.iter().map(ServerString::get));
    // Compare slots before `require_local`: after one cross-slot call, Valkey 9.1 refuses later calls too.
    if keys.iter().any(|key| slot_of(*key) != Some(slot)) {
        return Err(Failure::Line(CROSS_SLOT.to_owned()));
    }
    if are_needed() {
        refuse_multi_in_moving_slot(ctx, lock)?;
    }
    require_local(ctx, &keys)
}

fn all_keys(ctx: Ctx, command: &[ServerStr<'_>]) -> Vec<ServerString> {
    let subcommand = ctx.string(b"GETKEYS");
    let keys = ctx.call(c"E", c"COMMAND", &[&[subcommand.get()], command].concat());
    (0..).map_while(|index| keys.bytes_at(&[index])).map(|key| ctx.string(&key)).collect()
}

fn is_cluster(ctx: Ctx) -> bool {
    ctx.flags() & raw::REDISMODULE_CTX_FLAGS_CLUSTER != 0
}

/// Refuses every fenced write in a `MULTI` while the slot is migrating key by key.
/// Otherwise a later `FENCE.CALL` could find its key gone, and the transaction would apply in part.
fn refuse_multi_in_moving_slot(ctx: Ctx, lock: ServerStr<'_>) -> Result<(), Failure> {
    if ctx.flags() & raw::REDISMODULE_CTX_FLAGS_MULTI == 0 || !is_cluster(ctx) {
        return Ok(());
    }
    let Some(tag) = hash_tag_of(lock) else { return Ok(()) };
    // A key that does not exist counts as local unless its slot is moving.
    let absent = ctx.string(&[b"{", tag, b"}lockfence:no-such-key"].concat());
    require_local(ctx, &[lock, absent.get()])
}

/// Asks whether this node would serve a command with these keys of one slot.
fn require_local(ctx: Ctx, keys: &[ServerStr<'_>]) -> Result<(), Failure> {
    // D: check the command, but do not run it. E: errors as replies.
    if ctx.call(c"DE", c"EXISTS", keys).error().is_some_and(|line| line.contains("non local key")) {
        return Err(Failure::Line(TRY_AGAIN.to_owned()));
    }
    Ok(())
}
