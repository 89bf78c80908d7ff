//! `lockfence.ignored-replicas`, a list of addresses.

use std::ffi::{CStr, CString, c_char, c_int, c_void};
use std::sync::atomic::{AtomicPtr, Ordering};

use lockfence_core::replicas::Ignored;
use redis_module::raw;

use crate::ffi::{Ctx, ServerStr, api, guard};
use crate::state;

pub(super) const NAME: &CStr = c"ignored-replicas";

/// The latest result of [`get`]. The server copies that string, but does not free it.
static LENT: AtomicPtr<raw::RedisModuleString> = AtomicPtr::new(std::ptr::null_mut());

/// Reads the value on the `loadmodule` line.
pub(super) fn parse(text: &[u8]) -> Result<Ignored, String> {
    Ignored::parse(text).map_err(|why| format!("argument ignored-replicas: {why}"))
}

pub(super) fn register(ctx: Ctx, default: &Ignored) -> bool {
    let default = CString::new(default.as_str()).unwrap_or_default();
    // SAFETY: the server copies the name and the default.
    let status = unsafe {
        api!(RedisModule_RegisterStringConfig(
            ctx.raw(),
            NAME.as_ptr(),
            default.as_ptr(),
            raw::REDISMODULE_CONFIG_DEFAULT,
            Some(get),
            Some(set),
            None,
            std::ptr::null_mut(),
        ))
    };
    status as isize == raw::REDISMODULE_OK
}

unsafe extern "C" fn get(_name: *const c_char, _data: *mut c_void) -> *mut raw::RedisModuleString {
    let ignored = guard(|| state::with(|state| state.config.ignored_replicas.clone())).unwrap_or_default();
    let new = server_string(ignored.as_str());
    let old = LENT.swap(new, Ordering::Relaxed);
    if !old.is_null() {
        // SAFETY: an earlier call made the string without a context, and the server has copied it since.
        unsafe { api!(RedisModule_FreeString(std::ptr::null_mut(), old)) };
    }
    new
}

unsafe extern "C" fn set(
    _name: *const c_char,
    text: *mut raw::RedisModuleString,
    _data: *mut c_void,
    error: *mut *mut raw::RedisModuleString,
) -> c_int {
    let set = guard(|| {
        // SAFETY: the string lives until this call returns.
        let ignored = Ignored::parse(unsafe { ServerStr::new(text) }.bytes())?;
        state::with(|state| state.config.ignored_replicas = ignored);
        Ok::<(), String>(())
    });
    if let Some(Err(line)) = &set {
        // SAFETY: the server frees the string that it finds at `error`.
        unsafe { *error = server_string(line) };
    }
    (if set == Some(Ok(())) { raw::REDISMODULE_OK } else { raw::REDISMODULE_ERR }) as c_int
}

fn server_string(text: &str) -> *mut raw::RedisModuleString {
    // SAFETY: the server copies the bytes.
    unsafe { api!(RedisModule_CreateString(std::ptr::null_mut(), text.as_ptr().cast(), text.len())) }
}
