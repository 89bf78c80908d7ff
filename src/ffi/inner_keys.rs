//! The keys of a command that runs inside another: the server asks for them, to route in a cluster and to check ACLs.

use std::ffi::c_int;

use redis_module::raw;

use super::{Ctx, ServerStr, api};

/// Where the keys of a command are (0 is its name), and what it does with them.
#[derive(Debug)]
pub(crate) struct InnerKeys(Vec<(usize, c_int)>);

impl InnerKeys {
    /// Asks the server for a command's keys. The result is empty if the command is unknown, has wrong arguments or has no keys.
    pub(crate) fn of(ctx: Ctx, words: &[ServerStr<'_>]) -> Self {
        let mut argv: Vec<*mut raw::RedisModuleString> = words.iter().map(|word| word.raw()).collect();
        let mut count: c_int = 0;
        let mut flags: *mut c_int = std::ptr::null_mut();
        // SAFETY: the words live through the call. The server returns two arrays of `count` numbers, to be freed by the
        // caller, or null.
        unsafe {
            let positions = api!(RedisModule_GetCommandKeysWithFlags(
                ctx.raw(),
                argv.as_mut_ptr(),
                argv.len() as c_int,
                &raw mut count,
                &raw mut flags
            ));
            if positions.is_null() || flags.is_null() {
                return Self(Vec::new());
            }
            let found = std::slice::from_raw_parts(positions, count as usize).iter();
            let flags_of = std::slice::from_raw_parts(flags, count as usize);
            let keys = found.zip(flags_of).map(|(position, flags)| (*position as usize, *flags)).collect();
            api!(RedisModule_Free(positions.cast()));
            api!(RedisModule_Free(flags.cast()));
            Self(keys)
        }
    }

    pub(crate) fn positions(&self) -> impl Iterator<Item = usize> {
        self.0.iter().map(|(position, _)| *position)
    }

    /// What the command does with its first key.
    pub(crate) fn first_flags(&self) -> Option<u32> {
        self.0.first().map(|(_, flags)| flags.cast_unsigned())
    }

    /// Reports these keys in a `getkeys-api` call. `offset` is the inner command's position in the outer command.
    pub(crate) fn report(&self, ctx: Ctx, offset: usize) {
        for (position, flags) in &self.0 {
            ctx.report_key(position + offset, flags.cast_unsigned());
        }
    }
}

impl Ctx {
    /// Whether the server knows a command by this name.
    pub(crate) fn has_command(self, name: &str) -> bool {
        let name = self.string(name.as_bytes());
        // The server sets errno on every path that finds no keys.
        let keys = InnerKeys::of(self, &[name.get()]);
        !keys.0.is_empty() || std::io::Error::last_os_error().raw_os_error() != Some(libc::ENOENT)
    }

    /// Whether this is a `getkeys-api` call, in which the command must only report its keys and must not reply.
    pub(crate) fn asks_for_keys(self) -> bool {
        // SAFETY: the context is that of a command.
        unsafe { api!(RedisModule_IsKeysPositionRequest(self.raw())) != 0 }
    }

    pub(crate) fn report_key(self, position: usize, flags: u32) {
        // SAFETY: the context is that of a question for keys.
        unsafe { api!(RedisModule_KeyAtPosWithFlags(self.raw(), position as c_int, flags.cast_signed())) };
    }
}
