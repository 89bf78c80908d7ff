//! The server's before-sleep event, which fires in each turn of the event loop after commands run and before replies are written.
//!
//! The event costs time in every turn, so the module is subscribed only while it has work for it. A module has only one
//! handler for each event, so no other file may subscribe to this one.

use std::ffi::c_void;

use once_cell::sync::OnceCell;
use redis_module::raw;

use crate::ffi::{Ctx, Event, Timer, guard, handler, wake_event_loop};
use crate::state::{self, Turn};

/// How often to check whether to unsubscribe. This also bounds the server's sleep while a reply waits for the
/// replicas, because with I/O threads an acknowledgement can be read after the event.
const REVIEW_MS: u64 = 5;

static WORK: OnceCell<fn(Ctx)> = OnceCell::new();

/// Registers the function that the event runs. Called once, at module load.
pub(crate) fn set_work(ctx: Ctx, work: fn(Ctx)) {
    WORK.get_or_init(|| work);
    let subscriber = ctx.detached();
    state::with(|state| state.subscriber = Some(subscriber));
}

/// Makes the registered function run before the server next sleeps.
pub(crate) fn request() {
    let Some((ctx, turn)) = state::with(|state| Some((state.subscriber?, state.turn))) else { return };
    match turn {
        Turn::BeforeEvent => return,
        Turn::AfterEvent => {}
        Turn::Unsubscribed => {
            ctx.on_event(raw::REDISMODULE_EVENT_EVENTLOOP, handler!(event_loop_turned));
            Timer::start(ctx, REVIEW_MS, Some(review));
        }
    }
    // Force another turn, because this turn's event may have fired already: Redis 7.0 runs the rest of a pipeline after it.
    wake_event_loop();
    state::with(|state| state.turn = Turn::BeforeEvent);
}

fn event_loop_turned(&Event { ctx, step, .. }: &Event) {
    if step != raw::REDISMODULE_SUBEVENT_EVENTLOOP_BEFORE_SLEEP {
        return state::with(|state| state.turn = Turn::BeforeEvent);
    }
    if let Some(work) = WORK.get() {
        work(ctx);
    }
    state::with(|state| state.turn = Turn::AfterEvent);
}

/// Unsubscribes if no work is left. This runs in a timer, because doing so in the event's handler causes a use-after-free.
unsafe extern "C" fn review(ctx: *mut raw::RedisModuleCtx, _data: *mut c_void) {
    guard(|| {
        // SAFETY: the server passes a context.
        let ctx = unsafe { Ctx::new(ctx) };
        if state::with(|state| state.has_work_before_sleep()) {
            Timer::start(ctx, REVIEW_MS, Some(review));
        } else {
            ctx.stop_event(raw::REDISMODULE_EVENT_EVENTLOOP);
            state::with(|state| state.turn = Turn::Unsubscribed);
        }
    });
}
