//! One-shot timers of the server.

use redis_module::raw;

use super::{Ctx, api};

/// A timer that has not fired yet. Drop this value when it fires: stopping a timer in its own callback crashes most servers
/// (valkey#4200).
#[derive(Debug)]
pub(crate) struct Timer(raw::RedisModuleTimerID);

impl Timer {
    /// Fires once, in `ms` milliseconds by the wall clock.
    pub(crate) fn start(ctx: Ctx, ms: u64, callback: raw::RedisModuleTimerProc) -> Self {
        // SAFETY: the callback takes no data.
        Self(unsafe {
            api!(RedisModule_CreateTimer(ctx.raw(), ms.cast_signed(), callback, std::ptr::null_mut()))
        })
    }

    pub(crate) fn stop(self, ctx: Ctx) {
        // SAFETY: it has not fired (see the type).
        unsafe { api!(RedisModule_StopTimer(ctx.raw(), self.0, std::ptr::null_mut())) };
    }
}

/// Prevents the server's next sleep, so that work scheduled just before it is not delayed.
pub(crate) fn wake_event_loop() {
    unsafe extern "C" fn do_nothing(_data: *mut std::ffi::c_void) {}
    // SAFETY: the callback takes no data.
    unsafe { api!(RedisModule_EventLoopAddOneShot(Some(do_nothing), std::ptr::null_mut())) };
}
