//! Gives the server the answers to waiting clients.
//!
//! The server sends such an answer after the commands that it has already read. If one of those is CLIENT UNBLOCK, Redis 7.0
//! sends no reply at all, and 7.2 crashes (redis#13015). So these servers get the answers from a timer, which runs after the
//! commands, in the same turn of the event loop. Only a long pipeline over TLS can still get a command in between.

use std::ffi::c_void;

use redis_module::raw;

use crate::ffi::{BlockedClient, Ctx, Timer, guard, server_version, wake_event_loop};
use crate::state::{self, Delivery, ReplyData};

/// The delivery that is safe on this server.
pub(crate) fn choose_delivery(ctx: Ctx) -> Delivery {
    // Commands that I/O threads have read run after the timers.
    let threads_read = || ctx.setting("io-threads-do-reads").as_deref() != Some("no");
    match server_version() {
        [7, 2, _] if threads_read() => Delivery::WithoutClientUnblock,
        [7, 0 | 2, _] => Delivery::ByTimer(ctx.detached()),
        _ => Delivery::AtOnce,
    }
}

/// Ends the wait of a client.
pub(crate) fn send(client: BlockedClient, reply: Box<ReplyData>) {
    state::with(|state| {
        let Delivery::ByTimer(ctx) = state.delivery else { return client.answer(reply) };
        if state.outbox.is_empty() {
            Timer::start(ctx, 0, Some(timer_fired));
            wake_event_loop();
        }
        state.outbox.push((client, reply));
    });
}

/// The answer to a client, if the server has not got it yet.
pub(crate) fn find(client: BlockedClient) -> Option<Box<ReplyData>> {
    state::with(|state| {
        state.outbox.iter().find(|(other, _)| *other == client).map(|(_, reply)| reply.clone())
    })
}

/// Gives the server all answers. Only for timers and the cron.
pub(crate) fn flush() {
    for (client, reply) in state::with(|state| std::mem::take(&mut state.outbox)) {
        client.answer(reply);
    }
}

unsafe extern "C" fn timer_fired(_ctx: *mut raw::RedisModuleCtx, _data: *mut c_void) {
    guard(flush);
}
