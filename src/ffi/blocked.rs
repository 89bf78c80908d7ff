//! Clients that wait for their reply.

use std::ffi::c_void;

use redis_module::raw;

use super::{Ctx, api};

/// The callbacks of a blocked client.
#[derive(Clone, Copy)]
pub(crate) struct Callbacks {
    /// Writes the reply.
    pub(crate) reply: raw::RedisModuleCmdFunc,
    /// Writes the reply after CLIENT UNBLOCK. Without this callback, CLIENT UNBLOCK has no effect.
    pub(crate) unblocked: raw::RedisModuleCmdFunc,
    /// The reply's data is no longer needed.
    pub(crate) free: Option<unsafe extern "C" fn(*mut raw::RedisModuleCtx, *mut c_void)>,
    /// The client disconnected, or got an error from the server.
    pub(crate) disconnect: raw::RedisModuleDisconnectFunc,
}

/// A client that waits. Call [`BlockedClient::answer`], [`BlockedClient::answer_with`] or [`BlockedClient::forget`] exactly once.
#[derive(Debug, PartialEq, Eq, PartialOrd, Ord, Clone, Copy)]
pub(crate) struct BlockedClient(*mut raw::RedisModuleBlockedClient);

impl BlockedClient {
    /// Blocks the client of this command. `None` if the server refuses, as Valkey does for a RESP3 client with a subscription.
    ///
    /// The server's own timeout is not used: if it fires just as the client is answered, Redis 7.0 loses the
    /// reply and Redis 7.2 crashes (redis#13015).
    pub(crate) fn new(ctx: Ctx, callbacks: Callbacks) -> Option<Self> {
        // SAFETY: the context is that of a command.
        let raw = unsafe {
            api!(RedisModule_BlockClient(ctx.raw(), callbacks.reply, callbacks.unblocked, callbacks.free, 0))
        };
        if raw.is_null() {
            return None;
        }
        // SAFETY: the client was just blocked.
        unsafe { api!(RedisModule_SetDisconnectCallback(raw, callbacks.disconnect)) };
        Some(Self(raw))
    }

    /// # Safety
    /// `raw` must be what the server passed to a disconnect callback.
    pub(crate) const unsafe fn from_raw(raw: *mut raw::RedisModuleBlockedClient) -> Self {
        Self(raw)
    }

    /// The client whose `unblocked` callback is running.
    pub(crate) fn of(ctx: Ctx) -> Self {
        // SAFETY: the context is valid while its callback runs.
        Self(unsafe { api!(RedisModule_GetBlockedClientHandle(ctx.raw())) })
    }

    /// Ends the wait of a client that has no reply callback, with the reply that `write` produces.
    pub(crate) fn answer_with(self, write: impl FnOnce(Ctx)) {
        // SAFETY: the wait has not ended. The server returns a new context, which is freed once.
        unsafe {
            let ctx = Ctx::new(api!(RedisModule_GetThreadSafeContext(self.0)));
            write(ctx);
            api!(RedisModule_FreeThreadSafeContext(ctx.raw()));
        }
        self.forget();
    }

    /// Ends the wait; the reply callback gets `data`, the free callback drops it.
    pub(crate) fn answer<T>(self, data: Box<T>) {
        // SAFETY: called once for each blocked client (see the type).
        unsafe { api!(RedisModule_UnblockClient(self.0, Box::into_raw(data).cast())) };
    }

    /// Ends the wait of a client that has its reply already, or has disconnected.
    pub(crate) fn forget(self) {
        // SAFETY: as above.
        unsafe { api!(RedisModule_UnblockClient(self.0, std::ptr::null_mut())) };
    }

    /// The data of the client whose reply callback is running.
    ///
    /// # Safety
    /// Only inside a reply callback, and `T` must be the type that [`BlockedClient::answer`] was given.
    pub(crate) unsafe fn data<'a, T>(ctx: Ctx) -> Option<&'a T> {
        // SAFETY: the caller guarantees the type; the box lives until the free callback.
        unsafe { api!(RedisModule_GetBlockedClientPrivateData(ctx.raw())).cast::<T>().as_ref() }
    }
}
