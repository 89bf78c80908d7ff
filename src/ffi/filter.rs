//! Command filters. One slows down every command for as long as it is registered.

use std::ffi::{CStr, c_int};
use std::ptr::{self, NonNull};

use redis_module::raw;

use super::{Ctx, ServerStr, api};

#[derive(Debug)]
pub(crate) struct Filter(NonNull<raw::RedisModuleCommandFilter>);

impl Filter {
    /// The callback does not see the commands that this module runs.
    pub(crate) fn register(
        ctx: Ctx,
        callback: unsafe extern "C" fn(*mut raw::RedisModuleCommandFilterCtx),
    ) -> Option<Self> {
        let flags = raw::REDISMODULE_CMDFILTER_NOSELF as c_int;
        // SAFETY: the callback has the signature that the server calls it with.
        let filter = unsafe { api!(RedisModule_RegisterCommandFilter(ctx.raw(), Some(callback), flags)) };
        NonNull::new(filter).map(Self)
    }

    /// Must not be called from a filter.
    pub(crate) fn unregister(self, ctx: Ctx) {
        // SAFETY: this module registered it, and it is freed once.
        unsafe { api!(RedisModule_UnregisterCommandFilter(ctx.raw(), self.0.as_ptr())) };
    }
}

/// The command that a filter sees.
pub(crate) struct FilteredCommand(*mut raw::RedisModuleCommandFilterCtx);

impl FilteredCommand {
    /// # Safety
    /// `raw` must be the argument of the filter that is running.
    pub(crate) const unsafe fn new(raw: *mut raw::RedisModuleCommandFilterCtx) -> Self {
        Self(raw)
    }

    /// Empty if there is no such word.
    pub(crate) fn word(&self, index: c_int) -> &[u8] {
        // SAFETY: the server returns null, or a string that lives until it is replaced.
        unsafe {
            let word = api!(RedisModule_CommandFilterArgGet(self.0, index));
            if word.is_null() { &[] } else { ServerStr::new(word).bytes() }
        }
    }

    /// Makes the server run another command with the same arguments.
    /// Changing their number is avoided, because Redis 7.0.5 then keeps the old size of their array.
    pub(crate) fn rename(&mut self, name: &CStr) {
        // SAFETY: the server takes over the new string, and a command has at least one word.
        unsafe {
            let name = api!(RedisModule_CreateString(ptr::null_mut(), name.as_ptr(), name.count_bytes()));
            api!(RedisModule_CommandFilterArgReplace(self.0, 0, name));
        }
    }
}
