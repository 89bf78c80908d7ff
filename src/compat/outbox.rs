//! Passes the replies for blocked clients to the server at a safe point in its event loop.
//!
//! The server sends such a reply only after running the commands that it has already read.
//! If one of those is `CLIENT UNBLOCK`, Redis 7.0 drops the reply, and 7.2 crashes (redis#13015).
//!
//! On those versions, replies are queued until the commands of this event-loop turn have run.
//! Redis 7.0 gets them in the before-sleep event. Version 7.2 has no event at that point, so it gets them from a timer.

use std::ffi::c_void;

use redis_module::raw;

use crate::before_sleep;
use crate::ffi::{BlockedClient, Ctx, Timer, guard, server_version, wake_event_loop};
use crate::state::{self, Delivery, ReplyData};

/// The delivery that is safe on this server.
pub(crate) fn choose_delivery(ctx: Ctx) -> Delivery {
    match server_version() {
        [7, 0, _] => Delivery::BeforeSleep,
        [7, 2, _] => Delivery::ByTimer(ctx.detached()),
        _ => Delivery::AtOnce,
    }
}

/// Makes waiters ignore `CLIENT UNBLOCK` if commands can run after the timers, as they can with I/O threads or TLS.
/// This is never undone, because connections outlive the setting.
pub(crate) fn check_settings(ctx: Ctx) {
    let differs = |name, value| ctx.setting(name).as_deref() != Some(value);
    if state::with(|state| matches!(state.delivery, Delivery::ByTimer(_)))
        && (differs("io-threads-do-reads", "no") || differs("tls-port", "0"))
    {
        state::with(|state| state.ignores_client_unblock = true);
    }
}

/// Ends the wait of a client.
pub(crate) fn send(client: BlockedClient, reply: Box<ReplyData>) {
    match state::with(|state| (state.delivery, state.outbox.is_empty())) {
        (Delivery::AtOnce, _) => return client.answer(reply),
        (_, false) => {}
        (Delivery::ByTimer(ctx), true) => {
            Timer::start(ctx, 0, Some(timer_fired));
            wake_event_loop();
        }
        (Delivery::BeforeSleep, true) => before_sleep::request(),
    }
    state::with(|state| state.outbox.push((client, reply)));
}

/// A copy of the client's reply, if it is still in the outbox.
pub(crate) fn find(client: BlockedClient) -> Option<Box<ReplyData>> {
    state::with(|state| {
        state.outbox.iter().find(|(other, _)| *other == client).map(|(_, reply)| reply.clone())
    })
}

/// Flushes the outbox in case its timer is late, which happens if the wall clock is set back.
pub(crate) fn cron() {
    if state::with(|state| matches!(state.delivery, Delivery::ByTimer(_))) {
        flush();
    }
}

/// Before the server sleeps.
pub(crate) fn end_turn() {
    if state::with(|state| matches!(state.delivery, Delivery::BeforeSleep) && !state.outbox.is_empty()) {
        flush();
    }
}

/// Gives the server all answers.
fn flush() {
    for (client, reply) in state::with(|state| std::mem::take(&mut state.outbox)) {
        client.answer(reply);
    }
}

unsafe extern "C" fn timer_fired(_ctx: *mut raw::RedisModuleCtx, _data: *mut c_void) {
    guard(flush);
}
