//! The permissions of a user who is not the caller.

use std::ffi::c_int;

use redis_module::raw;

use super::{Ctx, ServerString, api};

impl Ctx {
    /// Whether `user` lacks a permission for `command`, whose words are separated by spaces. `false` if either is unknown.
    pub(crate) fn denies(self, user: &str, command: &str) -> bool {
        let name = self.string(user.as_bytes());
        let words: Vec<ServerString> = command.split(' ').map(|word| self.string(word.as_bytes())).collect();
        let mut argv: Vec<_> = words.iter().map(|word| word.get().raw()).collect();
        // SAFETY: all strings live through the calls; the user's handle is freed once.
        unsafe {
            let user = api!(RedisModule_GetModuleUserFromUserName(name.get().raw()));
            if user.is_null() {
                return false;
            }
            let status =
                api!(RedisModule_ACLCheckCommandPermissions(user, argv.as_mut_ptr(), argv.len() as c_int));
            let cause = std::io::Error::last_os_error().raw_os_error();
            api!(RedisModule_FreeModuleUser(user));
            status as isize != raw::REDISMODULE_OK && cause == Some(libc::EACCES)
        }
    }
}
