//! An open key.

use std::ffi::{c_int, c_void};

use redis_module::raw;

use super::{Ctx, ServerStr, api};

/// What is stored at a key.
pub(crate) enum Stored {
    Nothing,
    /// A value of a module's data type.
    Module(*mut raw::RedisModuleType, *mut c_void),
    String,
    Other,
}

/// An open key, which is closed on drop.
#[derive(Debug)]
pub(crate) struct Key<'t> {
    ctx: Ctx,
    name: ServerStr<'t>,
    raw: *mut raw::RedisModuleKey,
}

impl<'t> Key<'t> {
    /// Opens a key for reading. One that does not exist reads as [`Stored::Nothing`].
    pub(crate) fn to_read(ctx: Ctx, name: ServerStr<'t>) -> Self {
        Self::open(ctx, name, raw::REDISMODULE_READ)
    }

    /// Opens a key for reading and writing.
    pub(crate) fn to_write(ctx: Ctx, name: ServerStr<'t>) -> Self {
        Self::open(ctx, name, raw::REDISMODULE_READ | raw::REDISMODULE_WRITE)
    }

    /// Opens a key without updating its LRU or LFU data, or counting a keyspace hit or miss.
    /// This uses write mode, because Redis 7.0 skips those statistics only for writes.
    pub(crate) fn to_inspect(ctx: Ctx, name: ServerStr<'t>) -> Self {
        Self::open(ctx, name, raw::REDISMODULE_WRITE | raw::REDISMODULE_OPEN_KEY_NOTOUCH)
    }

    fn open(ctx: Ctx, name: ServerStr<'t>, mode: u32) -> Self {
        // SAFETY: the context is valid while its callback runs, the name lives longer than the key.
        let raw = unsafe { api!(RedisModule_OpenKey(ctx.raw(), name.raw(), mode.cast_signed())) };
        Self { ctx, name, raw: raw.cast() }
    }

    pub(crate) const fn name(&self) -> ServerStr<'t> {
        self.name
    }

    pub(crate) const fn ctx(&self) -> Ctx {
        self.ctx
    }

    /// What is stored here. (Types are compared as plain numbers: servers have types that the crate does not know.)
    pub(crate) fn stored(&self) -> Stored {
        if self.raw.is_null() {
            return Stored::Nothing;
        }
        // SAFETY: the key is open.
        unsafe {
            match api!(RedisModule_KeyType(self.raw)) as isize {
                raw::REDISMODULE_KEYTYPE_EMPTY => Stored::Nothing,
                raw::REDISMODULE_KEYTYPE_STRING => Stored::String,
                raw::REDISMODULE_KEYTYPE_MODULE => Stored::Module(
                    api!(RedisModule_ModuleTypeGetType(self.raw)),
                    api!(RedisModule_ModuleTypeGetValue(self.raw)),
                ),
                _ => Stored::Other,
            }
        }
    }

    /// Stores a value of a module's data type. The server owns it from then on.
    ///
    /// # Safety
    /// `value` must be of that type.
    pub(crate) unsafe fn store(&mut self, kind: *mut raw::RedisModuleType, value: *mut c_void) {
        // SAFETY: the key is open for writing; the caller guarantees the value's type.
        let status = unsafe { api!(RedisModule_ModuleTypeSetValue(self.raw, kind, value)) };
        // The server refuses only keys that are not open for writing.
        assert_eq!(status, raw::REDISMODULE_OK as c_int, "the server refused a record");
    }

    /// When the key expires, ms since 1970; `None` if it has no TTL.
    pub(crate) fn expires_at_ms(&self) -> Option<u64> {
        // SAFETY: the key is open.
        u64::try_from(unsafe { api!(RedisModule_GetAbsExpire(self.raw)) }).ok()
    }

    /// Sets when the key expires; `None` removes its TTL. Not replicated.
    pub(crate) fn set_expires_at_ms(&mut self, at: Option<u64>) {
        let at = at.map_or(i64::from(raw::REDISMODULE_NO_EXPIRE), u64::cast_signed);
        // SAFETY: the key is open for writing.
        unsafe { api!(RedisModule_SetAbsExpire(self.raw, at)) };
    }
}

impl Drop for Key<'_> {
    fn drop(&mut self) {
        if !self.raw.is_null() {
            // SAFETY: open, closed once.
            unsafe { api!(RedisModule_CloseKey(self.raw)) };
        }
    }
}
