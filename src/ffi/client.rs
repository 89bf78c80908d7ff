//! The client of the running command: its address, its user, and what that user may read.

use std::ffi::CStr;

use redis_module::raw;

use super::{Ctx, ServerStr, ServerString, api};

impl Ctx {
    pub(crate) fn client_id(self) -> u64 {
        // SAFETY: the context is valid while its callback runs.
        unsafe { api!(RedisModule_GetClientId(self.raw())) }
    }

    /// Such as `10.0.0.1:50312`. `None` in a script, and if another module runs the command.
    pub(crate) fn client_address(self) -> Option<String> {
        let info = self.client_info()?;
        // SAFETY: the address is a C string.
        let host = unsafe { CStr::from_ptr(info.addr.as_ptr()) }.to_string_lossy();
        Some(if host.contains(':') {
            format!("[{host}]:{}", info.port)
        } else {
            format!("{host}:{}", info.port)
        })
    }

    /// Whether the client is subscribed to a channel. In RESP3 it can still send commands.
    pub(crate) fn is_subscribed(self) -> bool {
        self.client_info()
            .is_some_and(|info| info.flags & u64::from(raw::REDISMODULE_CLIENTINFO_FLAG_PUBSUB) != 0)
    }

    fn client_info(self) -> Option<raw::RedisModuleClientInfo> {
        // Valkey 9 crashes when asked for the address of a client without a connection.
        self.user_of_connection()?;
        // SAFETY: the server fills the structure of the version that is asked for.
        unsafe {
            let mut info: raw::RedisModuleClientInfo = std::mem::zeroed();
            info.version = u64::from(raw::REDISMODULE_CLIENTINFO_VERSION);
            api!(RedisModule_GetClientInfoById((&raw mut info).cast(), self.client_id()));
            Some(info)
        }
    }

    /// Closes a client's connection, if it still has one, and discards its buffered output.
    /// Never call this in that client's disconnect callback: the server would free the client twice.
    pub(crate) fn close_client(self, id: u64) {
        // SAFETY: the server looks the number up.
        unsafe { api!(RedisModule_DeauthenticateAndCloseClient(self.raw(), id)) };
    }

    /// `None` if another module runs the command without a user.
    pub(crate) fn user_name(self) -> Option<ServerString> {
        let name = self.user_of_connection();
        if name.is_some() || !self.has_user() {
            return name;
        }
        // SAFETY: there is a user, without which Redis 7 would crash. The server returns a new string, or null.
        unsafe { self.adopt(api!(RedisModule_GetCurrentUserName(self.raw()))) }
    }

    /// Whether a script or another module runs the command, on a pooled client.
    /// Such a client's ID must not be looked up: once it has buffered a blocked client's reply, it keeps that client's ID.
    fn lacks_connection(self) -> bool {
        let flags = self.flags();
        if flags & raw::REDISMODULE_CTX_FLAGS_LUA != 0 {
            return true;
        }
        let is_in_multi = flags & raw::REDISMODULE_CTX_FLAGS_MULTI != 0;
        if is_in_multi { !self.has_user() } else { flags & raw::REDISMODULE_CTX_FLAGS_DENY_BLOCKING != 0 }
    }

    fn user_of_connection(self) -> Option<ServerString> {
        if self.lacks_connection() {
            return None;
        }
        // SAFETY: the server returns a new string, or null.
        unsafe { self.adopt(api!(RedisModule_GetClientUserNameById(self.raw(), self.client_id()))) }
    }

    /// Whether the context has a user.
    /// Probes by calling an empty command as that user: without one, the server sets `ENOTSUP` before it looks up the command.
    fn has_user(self) -> bool {
        self.call(c"C", c"", &[]);
        std::io::Error::last_os_error().raw_os_error() != Some(libc::ENOTSUP)
    }

    /// Whether the user may read `key`; a denial goes to ACL LOG. `None` for a user that another module has made: the server
    /// does not show its permissions.
    pub(crate) fn user_may_read(self, key: ServerStr<'_>) -> Option<bool> {
        let Some(name) = self.user_name() else { return Some(true) };
        // SAFETY: both strings live through the calls; the user's handle is freed once.
        unsafe {
            let user = api!(RedisModule_GetModuleUserFromUserName(name.get().raw()));
            if user.is_null() {
                return None;
            }
            let read = raw::REDISMODULE_CMD_KEY_ACCESS.cast_signed();
            let allowed = api!(RedisModule_ACLCheckKeyPermissions(user, key.raw(), read)) as isize
                == raw::REDISMODULE_OK;
            if !allowed {
                let reason = raw::RedisModuleACLLogEntryReason_REDISMODULE_ACL_LOG_KEY;
                api!(RedisModule_ACLAddLogEntry(self.raw(), user, key.raw(), reason));
            }
            api!(RedisModule_FreeModuleUser(user));
            Some(allowed)
        }
    }
}
