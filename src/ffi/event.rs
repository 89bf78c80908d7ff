//! Subscriptions to events of the server.

use std::ffi::c_void;

use redis_module::raw;

use super::{Ctx, api};

/// Gets a context, the event, its step and its data.
pub(crate) type EventHandler =
    unsafe extern "C" fn(*mut raw::RedisModuleCtx, raw::RedisModuleEvent, u64, *mut c_void);

impl Ctx {
    /// Sets or replaces the handler of an event. `false` if the server does not know the event.
    pub(crate) fn on_event(self, id: u64, handler: EventHandler) -> bool {
        self.subscribe(id, Some(handler))
    }

    /// Removes the handler of an event, if it has one. Not while any event is running.
    pub(crate) fn stop_event(self, id: u64) {
        unsafe extern "C" fn ignore(
            _: *mut raw::RedisModuleCtx,
            _: raw::RedisModuleEvent,
            _: u64,
            _: *mut c_void,
        ) {
        }
        // If there were no handler to remove, the server would store the null pointer, and call it.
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
