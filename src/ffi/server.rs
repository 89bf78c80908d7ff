//! Which server this is, and how it is set up.

use std::ffi::{CStr, c_void};
use std::path::PathBuf;

use redis_module::raw;

use super::{Ctx, api};

/// Major, minor and patch number of Redis or Valkey. Zeros if unknown.
pub(crate) fn server_version() -> [u8; 3] {
    // SAFETY: the static is copied out; the function takes nothing.
    let number = unsafe { raw::RedisModule_GetServerVersion.map_or(0, |version| version()) };
    let [_, version @ ..] = number.to_be_bytes();
    version
}

/// The path by which the server has loaded this module.
pub(crate) fn module_file() -> Option<PathBuf> {
    // SAFETY: all zeros is a valid `Dl_info`. The loader fills it, with a C string that lives as long as the module.
    unsafe {
        let mut info: libc::Dl_info = std::mem::zeroed();
        let is_found =
            libc::dladdr(module_file as *const c_void, &raw mut info) != 0 && !info.dli_fname.is_null();
        is_found.then(|| CStr::from_ptr(info.dli_fname).to_string_lossy().into_owned().into())
    }
}

/// Which share of `maxmemory` is in use, or 0 without a limit.
pub(crate) fn used_memory_ratio() -> f32 {
    // SAFETY: takes nothing, reads the server's state on its own thread.
    unsafe { api!(RedisModule_GetUsedMemoryRatio()) }
}

pub(crate) fn random_hex(digits: usize) -> Vec<u8> {
    let mut text = vec![0_u8; digits];
    // SAFETY: the server fills that many bytes.
    unsafe { api!(RedisModule_GetRandomHexChars(text.as_mut_ptr().cast(), text.len())) };
    text
}

impl Ctx {
    pub(crate) fn is_valkey(self) -> bool {
        self.server_info(c"server", c"valkey_version").is_some()
    }

    /// A setting of the server. `None` if it has no such setting, or CONFIG is disabled.
    pub(crate) fn setting(self, name: &str) -> Option<String> {
        String::from_utf8(self.call_with(c"E", c"CONFIG", &[b"GET", name.as_bytes()]).bytes_at(&[1])?).ok()
    }

    /// When the running command began, or the EXEC or script that it is part of: µs since 1970. The server renews this time
    /// only when a script runs for longer than `busy-reply-threshold`. Slow on Redis 7.0.
    pub(crate) fn command_began_us(self) -> Option<u64> {
        // SAFETY: the static is copied out; the function takes nothing.
        let cached = unsafe { raw::RedisModule_CachedMicroseconds.map(|micros| micros().cast_unsigned()) };
        cached.or_else(|| self.server_info(c"server", c"server_time_usec")?.parse().ok())
    }

    /// A field of INFO.
    pub(crate) fn server_info(self, section: &CStr, field: &CStr) -> Option<String> {
        // SAFETY: the server returns null or a C string, which is copied before the section is freed.
        unsafe {
            let section = api!(RedisModule_GetServerInfo(self.raw(), section.as_ptr()));
            let value = api!(RedisModule_ServerInfoGetFieldC(section, field.as_ptr()));
            let value = (!value.is_null()).then(|| CStr::from_ptr(value).to_string_lossy().into_owned());
            api!(RedisModule_FreeServerInfo(self.raw(), section));
            value
        }
    }
}
