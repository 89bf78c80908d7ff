//! The timer that triggers background work ([`crate::periodic`]).
//!
//! No lease depends on it: each command checks by itself which leases have expired.

use lockfence_core::clock::Instant;
use once_cell::sync::OnceCell;
use redis_module::raw;

use crate::ffi::{Ctx, Timer};
use crate::{clock, state};

static CALLBACK: OnceCell<raw::RedisModuleTimerProc> = OnceCell::new();

/// Called once, when the module has been loaded. Until then the timer is not set.
pub(crate) fn set_callback(callback: raw::RedisModuleTimerProc) {
    CALLBACK.get_or_init(|| callback);
}

/// Sets the timer for the earliest work.
pub(crate) fn arm(ctx: Ctx) {
    arm_not_before(ctx, Instant::default());
}

/// Sets the timer for the earliest work, but not before `soonest`.
pub(crate) fn arm_not_before(ctx: Ctx, soonest: Instant) {
    let Some(callback) = CALLBACK.get() else { return };
    state::with(|state| {
        let Some(due) = state.next_due().map(|due| due.max(soonest)) else { return };
        if state.timer.as_ref().is_some_and(|(_, set_for)| *set_for <= due) {
            return;
        }
        let now = clock::now().mono;
        let due = due.max(now);
        if let Some((timer, _)) = state.timer.take() {
            timer.stop(ctx);
        }
        state.timer = Some((Timer::start(ctx, due.left_ms(now), *callback), due));
    });
}
