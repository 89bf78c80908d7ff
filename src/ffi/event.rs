//! Subscriptions to events of the server.

use std::ffi::c_void;

use redis_module::raw;

use super::{Ctx, api, guard};

/// A handler's arguments are the context, the event, the subevent and the event's data.
pub(crate) type EventHandler =
    unsafe extern "C" fn(*mut raw::RedisModuleCtx, raw::RedisModuleEvent, u64, *mut c_void);

/// An event that the server is reporting.
pub(crate) struct Event {
    pub(crate) ctx: Ctx,
    /// The subevent.
    pub(crate) step: u64,
    data: *mut c_void,
}

impl Event {
    /// Runs a handler's body for the server.
    ///
    /// # Safety
    /// The arguments must be those of the event that is running.
    #[inline]
    pub(crate) unsafe fn handle(
        ctx: *mut raw::RedisModuleCtx,
        step: u64,
        data: *mut c_void,
        body: fn(&Self),
    ) {
        // SAFETY: the server passes a context.
        guard(|| body(&Self { ctx: unsafe { Ctx::new(ctx) }, step, data }));
    }

    /// # Safety
    /// With this event, the server must pass a `T`, or a newer structure that begins alike.
    pub(crate) const unsafe fn data<T>(&self) -> Option<&T> {
        // SAFETY: see above. The data lives until the handler returns.
        unsafe { self.data.cast::<T>().as_ref() }
    }
}

/// Wraps a `fn(&Event)` in an [`EventHandler`].
macro_rules! handler {
    ($body:expr) => {{
        #[allow(unsafe_code, reason = "the server calls it")]
        unsafe extern "C" fn handler(
            ctx: *mut redis_module::raw::RedisModuleCtx,
            _event: redis_module::raw::RedisModuleEvent,
            step: u64,
            data: *mut std::ffi::c_void,
        ) {
            let body = $body;
            // SAFETY: the server passes an event's context and data.
            unsafe { $crate::ffi::Event::handle(ctx, step, data, body) }
        }
        handler
    }};
}
pub(crate) use handler;

impl Ctx {
    /// Sets or replaces the handler of an event. `false` if the server does not know the event.
    pub(crate) fn on_event(self, id: u64, handler: EventHandler) -> bool {
        self.subscribe(id, Some(handler))
    }

    /// Removes the handler of an event, if it has one. Must not be called while any event handler is running.
    pub(crate) fn stop_event(self, id: u64) {
        // Set a dummy handler first. With no handler to remove, the server would store the null pointer and later call it.
        self.subscribe(id, Some(handler!(|_: &Event| {})));
        self.subscribe(id, None);
    }

    fn subscribe(self, id: u64, handler: Option<EventHandler>) -> bool {
        let event = raw::RedisModuleEvent { id, dataver: 1 };
        // SAFETY: the handler has the signature that the server calls it with.
        let status = unsafe { api!(RedisModule_SubscribeToServerEvent(self.raw(), event, handler)) };
        status as isize == raw::REDISMODULE_OK
    }
}
