//! `lockfence.tokens clock | dense`: deprecated. It has no effect, but configuration files of the first release contain it.

use std::ffi::{CStr, c_char, c_int, c_void};

use redis_module::raw;

use crate::ffi::{Ctx, Level, api, guard, log};
use crate::state;

pub(super) const NAME: &CStr = c"tokens";
const CLOCK: c_int = 0;
const DENSE: c_int = 1;

/// Reads the value on the `loadmodule` line.
pub(super) fn is_dense(value: Option<&[u8]>) -> Result<bool, String> {
    match value.map(<[u8]>::to_ascii_lowercase).as_deref() {
        Some(b"clock") => Ok(false),
        Some(b"dense") => Ok(true),
        _ => Err("argument tokens must be clock or dense".to_owned()),
    }
}

pub(super) fn register(ctx: Ctx, dense_by_default: bool) -> bool {
    let (mut names, values) = ([c"clock".as_ptr(), c"dense".as_ptr()], [CLOCK, DENSE]);
    // SAFETY: the server copies the names and values.
    let status = unsafe {
        api!(RedisModule_RegisterEnumConfig(
            ctx.raw(),
            NAME.as_ptr(),
            if dense_by_default { DENSE } else { CLOCK },
            raw::REDISMODULE_CONFIG_IMMUTABLE,
            names.as_mut_ptr(),
            values.as_ptr(),
            values.len() as c_int,
            Some(get),
            Some(set),
            None,
            std::ptr::null_mut(),
        ))
    };
    status as isize == raw::REDISMODULE_OK
}

unsafe extern "C" fn get(_name: *const c_char, _data: *mut c_void) -> c_int {
    if guard(|| state::with(|state| state.config.dense_tokens)) == Some(true) { DENSE } else { CLOCK }
}

unsafe extern "C" fn set(
    _name: *const c_char,
    value: c_int,
    _data: *mut c_void,
    _error: *mut *mut raw::RedisModuleString,
) -> c_int {
    guard(|| {
        state::with(|state| state.config.dense_tokens = value == DENSE);
        if value == DENSE {
            log(Level::Warning, "lockfence.tokens dense has no effect: tokens follow the clock");
        }
    });
    raw::REDISMODULE_OK as c_int
}
