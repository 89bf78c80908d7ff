//! The server's clients, by their IDs.

use redis_module::raw;

use super::{Ctx, ServerString, api};

impl Ctx {
    /// An ID above that of every client so far: the server numbers its clients, and makes one for each detached context.
    pub(crate) fn highest_client_id(self) -> u64 {
        let detached = self.detached();
        let id = detached.client_id();
        // SAFETY: the context is new, and is not used again.
        unsafe { api!(RedisModule_FreeThreadSafeContext(detached.raw())) };
        id
    }

    /// `None` if there is no such client, if it has no name, or before Redis 7.0.3.
    pub(crate) fn client_name(self, id: u64) -> Option<ServerString> {
        // SAFETY: the static is copied out. The server looks the number up, and returns a string for the caller to free, or null.
        unsafe { self.adopt(raw::RedisModule_GetClientNameById?(self.raw(), id)) }
    }
}
