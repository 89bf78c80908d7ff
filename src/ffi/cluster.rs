//! Slots of a cluster.

use std::ffi::CStr;

use redis_module::raw;

use super::{Ctx, ServerStr};

impl Ctx {
    /// Whether the running command can open keys of any slot. In a cluster, newer servers look for every key of a `MULTI` in
    /// that transaction's slot.
    pub(crate) fn reaches_all_slots(self) -> bool {
        let bound = raw::REDISMODULE_CTX_FLAGS_CLUSTER | raw::REDISMODULE_CTX_FLAGS_MULTI;
        self.flags() & bound != bound
    }
}

/// The slot of a key. `None` before Redis 7.4 and Valkey 8.0.
pub(crate) fn slot_of(key: ServerStr<'_>) -> Option<u32> {
    // SAFETY: the static is copied out; the name lives through the call.
    unsafe { raw::RedisModule_ClusterKeySlot.map(|slot_of| slot_of(key.raw())) }
}

/// A hash tag, without braces, that leads to the slot of `key`. `None` before Redis 7.4 and Valkey 8.0.
pub(crate) fn hash_tag_of(key: ServerStr<'_>) -> Option<&'static [u8]> {
    // SAFETY: the static is copied out; the server returns a static C string, or null.
    unsafe {
        let tag = raw::RedisModule_ClusterCanonicalKeyNameInSlot?(slot_of(key)?);
        (!tag.is_null()).then(|| CStr::from_ptr(tag).to_bytes())
    }
}

/// Whether this server has the atomic slot migration of Redis 8.4. Valkey's has another API.
pub(crate) fn has_redis_slot_migration() -> bool {
    // SAFETY: the static is copied out.
    unsafe { (&raw const raw::RedisModule_ClusterCanAccessKeysInSlot).read().is_some() }
}

/// Whether clients cannot use `key` here, because another node owns its slot. `false` unless
/// [`has_redis_slot_migration`].
pub(crate) fn is_in_foreign_slot(key: ServerStr<'_>) -> bool {
    // SAFETY: the static is copied out; the function takes any number.
    unsafe {
        let can_access = raw::RedisModule_ClusterCanAccessKeysInSlot.zip(slot_of(key));
        can_access.is_some_and(|(can_access, slot)| can_access(slot.cast_signed()) == 0)
    }
}
