//! Replays data from the first release (7f1f49c) with that release's semantics: locks ignored `EXPIRE`, and
//! survived `RENAME` and `MOVE`. Otherwise those commands would free a lock that is still in use.
//!
//! Only that release wrote a token floor, so a floor marks the start of its data.
//! An `LF.LOG` without changes, which all releases accept, marks the end.

use std::ffi::{CStr, c_char, c_int};

use lockfence_core::codec::VERSION;
use redis_module::raw;

use crate::ffi::{Ctx, Key, REPLAYS, ServerStr, api, guard, server_flags, server_version};
use crate::records::{LF_LOG, Value, value};
use crate::state;

/// Called at module load. Rules out a keyspace subscription on Valkey versions where it would make `MOVE` and
/// `COPY` leave their client in the target database (valkey#4024).
pub(crate) fn prepare(ctx: Ctx) {
    if !(ctx.is_valkey() && ([8, 1, 1]..[9, 1, 2]).contains(&server_version())) {
        state::with(|state| state.first_release.subscriber = Some(ctx.detached()));
    }
}

/// Notes that the data from here on was written by the first release.
pub(crate) fn begin() {
    state::with(|state| {
        state.first_release.is_writer = true;
        if let Some(ctx) = state.first_release.subscriber
            && !state.first_release.is_subscribed
        {
            state.first_release.is_subscribed = true;
            let class = raw::REDISMODULE_NOTIFY_GENERIC as c_int;
            // SAFETY: the handler has the signature that the server calls it with.
            unsafe { api!(RedisModule_SubscribeToKeyspaceEvents(ctx.raw(), class, Some(key_changed))) };
        }
    });
}

/// Notes that the data from here on was written by a later release.
pub(crate) fn end() {
    state::with(|state| state.first_release.is_writer = false);
}

/// Marks the end of the first release's data for replicas and the AOF. Called by a primary's cron.
pub(crate) fn announce_end(ctx: Ctx) {
    if state::with(|state| state.first_release.is_writer) {
        ctx.replicate(LF_LOG, ctx.string(b"lockfence").get(), &[VERSION]);
        end();
    }
}

/// Whether the running command is replayed from the first release's data.
pub(crate) fn is_replaying() -> bool {
    state::with(|state| state.first_release.is_writer) && server_flags() & REPLAYS != 0
}

unsafe extern "C" fn key_changed(
    ctx: *mut raw::RedisModuleCtx,
    _class: c_int,
    event: *const c_char,
    name: *mut raw::RedisModuleString,
) -> c_int {
    guard(|| {
        // SAFETY: the server passes a context, a C string and a live string.
        let (ctx, event, name) = unsafe { (Ctx::new(ctx), CStr::from_ptr(event), ServerStr::new(name)) };
        if [c"expire", c"restore"].contains(&event) && is_replaying() {
            let mut key = Key::to_inspect(ctx, name);
            if matches!(value(&mut key), Value::Lock(_)) {
                key.set_expires_at_ms(None);
            }
        }
    });
    raw::REDISMODULE_OK as c_int
}
