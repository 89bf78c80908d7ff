//! Subscriptions to events of the server.

use std::ffi::c_void;

use redis_module::raw;

use super::{Ctx, api};

/// A handler's arguments are the context, the event, the subevent and the event's data.
pub(crate) type EventHandler =
    unsafe extern "C" fn(*mut raw::RedisModuleCtx, raw::RedisModuleEvent, u64, *mut c_void);

impl Ctx {
    /// Sets or replaces the handler of an event. `false` if the server does not know the event.
    pub(crate) fn on_event(self, id: u64, handler: EventHandler) -> bool {
        self.subscribe(id, Some(handler))
    }

    /// Removes the handler of an event, if it has one. Must not be called while any event handler is running.
    pub(crate) fn stop_event(self, id: u64) {
        unsafe extern "C" fn ignore(
            _: *mut raw::RedisModuleCtx,
            _: raw::RedisModuleEvent,
            _: u64,
            _: *mut c_void,
        ) {
        }
        // Set a dummy handler first. With no handler to remove, the server would store the null pointer and later call it.
        self.subscribe(id, Some(ignore));
        self.subscribe(id, None);
    }

    fn subscribe(self, id: u64, handler: Option<EventHandler>) -> bool {
        let event = raw::RedisModuleEvent { id, dataver: 1 };
        // SAFETY: the handler has the signature that the server calls it with.
        let status = unsafe { api!(RedisModule_SubscribeToServerEvent(self.raw(), event, handler)) };
        status as isize == raw::REDISMODULE_OK
    }
}
