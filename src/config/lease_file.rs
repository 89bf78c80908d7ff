//! `lockfence.lease-file auto | yes | no`.

use std::ffi::{CStr, c_char, c_int, c_void};

use redis_module::raw;

use crate::ffi::{Ctx, api, guard};
use crate::state::{self, LeaseFileUse};

pub(super) const NAME: &CStr = c"lease-file";
const VALUES: [LeaseFileUse; 3] = [LeaseFileUse::Auto, LeaseFileUse::Yes, LeaseFileUse::No];

pub(super) const fn word(value: LeaseFileUse) -> &'static CStr {
    match value {
        LeaseFileUse::Auto => c"auto",
        LeaseFileUse::Yes => c"yes",
        LeaseFileUse::No => c"no",
    }
}

/// Reads the value on the `loadmodule` line.
pub(super) fn parse(text: &[u8]) -> Result<LeaseFileUse, String> {
    let value = VALUES.into_iter().find(|value| word(*value).to_bytes().eq_ignore_ascii_case(text));
    value.ok_or_else(|| "argument lease-file must be auto, yes or no".to_owned())
}

pub(super) fn register(ctx: Ctx, default: LeaseFileUse) -> bool {
    let (mut words, numbers) = (VALUES.map(|value| word(value).as_ptr()), VALUES.map(|value| value as c_int));
    // SAFETY: the server copies the words and numbers.
    let status = unsafe {
        api!(RedisModule_RegisterEnumConfig(
            ctx.raw(),
            NAME.as_ptr(),
            default as c_int,
            raw::REDISMODULE_CONFIG_DEFAULT,
            words.as_mut_ptr(),
            numbers.as_ptr(),
            numbers.len() as c_int,
            Some(get),
            Some(set),
            None,
            std::ptr::null_mut(),
        ))
    };
    status as isize == raw::REDISMODULE_OK
}

unsafe extern "C" fn get(_name: *const c_char, _data: *mut c_void) -> c_int {
    guard(|| state::with(|state| state.config.lease_file)).unwrap_or(LeaseFileUse::Auto) as c_int
}

unsafe extern "C" fn set(
    _name: *const c_char,
    number: c_int,
    _data: *mut c_void,
    _error: *mut *mut raw::RedisModuleString,
) -> c_int {
    let value = VALUES.into_iter().find(|value| *value as c_int == number);
    let set = value.and_then(|value| guard(|| state::with(|state| state.config.lease_file = value)));
    (if set.is_some() { raw::REDISMODULE_OK } else { raw::REDISMODULE_ERR }) as c_int
}
