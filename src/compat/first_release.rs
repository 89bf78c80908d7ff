//! Reads the AOF and the replication stream of release 7f1f49c by its own rules: it ignored EXPIRE on a lock, and holders kept a
//! lock through RENAME and MOVE. By today's rules those commands would free a lock whose holder still works.
//!
//! Only that release wrote a floor, so a floor begins its part. An `LF.LOG` without changes ends it; all releases accept that.

use std::ffi::{CStr, c_char, c_int};

use lockfence_core::codec::VERSION;
use redis_module::raw;

use crate::ffi::{Ctx, Key, REPLAYS, ServerStr, api, guard, server_flags, server_version};
use crate::records::{LF_LOG, Value, value};
use crate::state;

/// At the start. Some versions of Valkey get no subscription to key events: with one, MOVE and COPY leave their client in the
/// other database (valkey#4024).
pub(crate) fn prepare(ctx: Ctx) {
    if !(ctx.is_valkey() && ([8, 1, 1]..[9, 1, 2]).contains(&server_version())) {
        state::with(|state| state.first_release.subscriber = Some(ctx.detached()));
    }
}

/// What follows was written by that release.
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

/// What follows was written by a later one.
pub(crate) fn end() {
    state::with(|state| state.first_release.is_writer = false);
}

/// For a primary's cron: tells replicas and the AOF that it has taken over from that release.
pub(crate) fn announce_end(ctx: Ctx) {
    if state::with(|state| state.first_release.is_writer) {
        ctx.replicate(LF_LOG, ctx.string(b"lockfence").get(), &[VERSION]);
        end();
    }
}

/// Whether that release wrote the running command.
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
