//! Takes over from the server's last process. From 7.2 on, a server loads its modules before it binds its port, so that
//! process may still be running at the load.

use std::ffi::c_void;

use redis_module::raw;

use crate::ffi::{Ctx, Timer, guard, server_flags};
use crate::replicas::step_aside;
use crate::{next_start, recovery};

/// Called at module load.
pub(crate) fn prepare(ctx: Ctx) {
    if server_flags() & raw::REDISMODULE_CTX_FLAGS_SERVER_STARTUP == 0 {
        // After `MODULE LOAD`, the server has already served clients and replicas.
        let is_starting = ctx.server_info(c"clients", c"connected_clients").as_deref() == Some("0");
        if !is_starting {
            next_start::check(ctx);
        }
        recovery::take_over_file(ctx);
        step_aside::keep_clients_out(ctx, is_starting);
    }
    // This fires in the event loop's first turn. A server that had nothing to load reads its first command in the second.
    Timer::start(ctx, 0, Some(started));
}

/// The server has bound its port. Only the first call does anything.
pub(crate) fn take_over(ctx: Ctx) {
    if recovery::take_over_file(ctx) {
        step_aside::keep_clients_out(ctx, true);
    }
}

unsafe extern "C" fn started(ctx: *mut raw::RedisModuleCtx, _data: *mut c_void) {
    guard(|| {
        // SAFETY: the server passes a context.
        let ctx = unsafe { Ctx::new(ctx) };
        take_over(ctx);
        step_aside::cron(ctx);
    });
}
