//! The context of a call: which database, which flags, what to replicate, what to log.

use std::ffi::{CStr, CString, c_char, c_int};
use std::marker::PhantomData;
use std::ptr::NonNull;

use redis_module::raw;

use super::api;

/// Flags of a context: the command is part of an EXEC or a script.
pub(crate) const IN_TRANSACTION: u32 = raw::REDISMODULE_CTX_FLAGS_MULTI | raw::REDISMODULE_CTX_FLAGS_LUA;
/// Context flags under which the client must not be blocked.
/// Blocking would cause two replies in `MULTI`, a script or the AOF, and would stall a replication link.
pub(crate) const CANNOT_BLOCK: u32 =
    raw::REDISMODULE_CTX_FLAGS_DENY_BLOCKING | raw::REDISMODULE_CTX_FLAGS_REPLICATED;
/// Flags of the server: its data comes from a file or a primary, not from clients.
pub(crate) const REPLAYS: u32 = raw::REDISMODULE_CTX_FLAGS_LOADING | raw::REDISMODULE_CTX_FLAGS_SLAVE;

/// The importance of a line in the server's log.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Level {
    Notice,
    Warning,
}

/// A context that the server handed to a callback. Valid until that callback returns.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Ctx(NonNull<raw::RedisModuleCtx>);

/// A server string that this module owns, and frees on drop.
#[derive(Debug)]
pub(crate) struct ServerString {
    ctx: Ctx,
    raw: *mut raw::RedisModuleString,
}

impl ServerString {
    pub(crate) const fn get(&self) -> ServerStr<'_> {
        ServerStr { raw: self.raw, lives: PhantomData }
    }
}

impl Drop for ServerString {
    fn drop(&mut self) {
        // SAFETY: made by CreateString in the same context, freed once.
        unsafe { api!(RedisModule_FreeString(self.ctx.raw(), self.raw)) };
    }
}

/// A string of the server's that lives for `'t`: an argument of a command, or a key's name.
#[derive(Clone, Copy, Debug)]
#[repr(transparent)]
pub(crate) struct ServerStr<'t> {
    raw: *mut raw::RedisModuleString,
    lives: PhantomData<&'t ()>,
}

impl<'t> ServerStr<'t> {
    /// # Safety
    /// `raw` must be a live string for as long as `'t`.
    pub(crate) const unsafe fn new(raw: *mut raw::RedisModuleString) -> Self {
        Self { raw, lives: PhantomData }
    }

    /// A string that is never freed.
    pub(crate) fn permanent(text: &str) -> Self {
        // SAFETY: the server copies the bytes, and needs no context for that.
        unsafe {
            Self::new(api!(RedisModule_CreateString(std::ptr::null_mut(), text.as_ptr().cast(), text.len())))
        }
    }

    pub(crate) const fn raw(self) -> *mut raw::RedisModuleString {
        self.raw
    }

    pub(crate) fn bytes(self) -> &'t [u8] {
        let mut len = 0;
        // SAFETY: the string lives for 't; the server returns its bytes and their number.
        unsafe {
            let start = api!(RedisModule_StringPtrLen(self.raw, &raw mut len));
            if start.is_null() { &[] } else { std::slice::from_raw_parts(start.cast::<u8>(), len) }
        }
    }
}

impl Ctx {
    /// # Safety
    /// `raw` must be a context that the server passed to the callback that is running.
    pub(crate) unsafe fn new(raw: *mut raw::RedisModuleCtx) -> Self {
        match NonNull::new(raw) {
            Some(raw) => Self(raw),
            None => std::process::abort(),
        }
    }

    pub(crate) const fn raw(self) -> *mut raw::RedisModuleCtx {
        self.0.as_ptr()
    }

    /// The database that commands and keys of this context refer to.
    pub(crate) fn db(self) -> u32 {
        // SAFETY: the context is valid while its callback runs.
        unsafe { api!(RedisModule_GetSelectedDb(self.raw())) }.cast_unsigned()
    }

    pub(crate) fn select_db(self, db: u32) {
        // SAFETY: as above; an impossible number is refused by the server and changes nothing.
        unsafe { api!(RedisModule_SelectDb(self.raw(), db.cast_signed())) };
    }

    /// The flags of `RedisModule_GetContextFlags`.
    pub(crate) fn flags(self) -> u32 {
        // SAFETY: the context is valid while its callback runs.
        unsafe { api!(RedisModule_GetContextFlags(self.raw())) }.cast_unsigned()
    }

    /// Creates a context without a client, for callbacks that receive no context. It lives as long as the process.
    pub(crate) fn detached(self) -> Self {
        // SAFETY: the server returns a new context, which is never freed.
        unsafe { Self::new(api!(RedisModule_GetDetachedThreadSafeContext(self.raw()))) }
    }

    /// # Safety
    /// `raw` must be null, or a new string that the server made in this context.
    pub(super) unsafe fn adopt(self, raw: *mut raw::RedisModuleString) -> Option<ServerString> {
        (!raw.is_null()).then(|| ServerString { ctx: self, raw })
    }

    pub(crate) fn string(self, bytes: &[u8]) -> ServerString {
        // SAFETY: the server copies the bytes.
        let raw = unsafe {
            api!(RedisModule_CreateString(self.raw(), bytes.as_ptr().cast::<c_char>(), bytes.len()))
        };
        ServerString { ctx: self, raw }
    }

    /// Sends `command key bytes` to replicas and the AOF.
    pub(crate) fn replicate(self, command: &CStr, key: ServerStr<'_>, bytes: &[u8]) {
        let start = bytes.as_ptr().cast::<c_char>();
        // SAFETY: the format says a string object and a buffer with its length; both live through the call.
        unsafe {
            api!(RedisModule_Replicate(
                self.raw(),
                command.as_ptr(),
                c"sb".as_ptr(),
                key.raw(),
                start,
                bytes.len()
            ))
        };
    }

    /// Sends a command to replicas, but not to the AOF.
    pub(crate) fn send_to_replicas(self, command: &CStr, args: &[&[u8]]) {
        let strings: Vec<ServerString> = args.iter().map(|arg| self.string(arg)).collect();
        let args: Vec<_> = strings.iter().map(ServerString::get).collect();
        // SAFETY: for "v" the server takes an array of string objects and its length, and keeps its own references.
        unsafe {
            api!(RedisModule_Replicate(
                self.raw(),
                command.as_ptr(),
                c"Av".as_ptr(),
                args.as_ptr(),
                args.len()
            ))
        };
    }

    /// Sends a command without arguments to replicas and the AOF. On a replica, it goes only to the AOF.
    pub(crate) fn send_to_replicas_and_aof(self, command: &CStr) {
        // SAFETY: the format names no argument.
        unsafe { api!(RedisModule_Replicate(self.raw(), command.as_ptr(), c"".as_ptr())) };
    }

    /// Sends the command that is running to replicas and the AOF, as it came.
    pub(crate) fn replicate_verbatim(self) {
        // SAFETY: the context is that of a command.
        unsafe { api!(RedisModule_ReplicateVerbatim(self.raw())) };
    }

    /// Sends a keyspace notification of class `d`.
    /// Close all keys first, because other modules get it at once and may change them.
    pub(crate) fn notify(self, event: &CStr, key: ServerStr<'_>) {
        let class = raw::REDISMODULE_NOTIFY_MODULE as c_int;
        // SAFETY: both strings live through the call.
        unsafe { api!(RedisModule_NotifyKeyspaceEvent(self.raw(), class, event.as_ptr(), key.raw())) };
    }

    /// Tells WATCH and client-side caches that a key has changed.
    pub(crate) fn signal_modified(self, key: ServerStr<'_>) {
        // SAFETY: the key's name lives through the call.
        unsafe { api!(RedisModule_SignalModifiedKey(self.raw(), key.raw())) };
    }
}

/// Writes a line to the server's log. (The message is an argument, never a format string: redismodule-rs#473.)
pub(crate) fn log(level: Level, message: &str) {
    let level = match level {
        Level::Notice => c"notice",
        Level::Warning => c"warning",
    };
    let message = CString::new(message.replace('\0', "\\0")).unwrap_or_default();
    // SAFETY: the format is "%s" and its argument is a C string that lives through the call; the context may be null.
    unsafe {
        api!(RedisModule_Log(
            std::ptr::null_mut(),
            level.as_ptr(),
            c"lockfence: %s".as_ptr(),
            message.as_ptr()
        ))
    };
}

/// Whether nothing may be written now, because the server is paused or is failing over: a write that no client asked for would
/// crash the server (valkey#1921).
pub(crate) fn must_not_write() -> bool {
    // SAFETY: takes nothing, reads the server's state on its own thread.
    unsafe { api!(RedisModule_AvoidReplicaTraffic()) != 0 }
}

pub(crate) fn has_aof() -> bool {
    server_flags() & raw::REDISMODULE_CTX_FLAGS_AOF != 0
}

/// The server's flags, outside of any command: loading, replica …
pub(crate) fn server_flags() -> u32 {
    // SAFETY: without a context the server leaves out what concerns a client.
    unsafe { api!(RedisModule_GetContextFlags(std::ptr::null_mut())) }.cast_unsigned()
}
