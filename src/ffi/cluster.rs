//! Slots and nodes of a cluster.

use std::ffi::{CStr, CString};

use redis_module::raw;

use super::{Ctx, ServerStr, api};

const NODE_ID_BYTES: usize = raw::REDISMODULE_NODE_ID_LEN as usize;
/// The server's `NET_IP_STR_LEN`.
const IP_BYTES: usize = 46;

type NodeId = [u8; NODE_ID_BYTES];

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

/// A replica in the cluster's table of nodes.
pub(crate) struct ListedReplica {
    pub(crate) ip: Vec<u8>,
    pub(crate) port: u16,
    /// Whether the cluster has marked it `fail`.
    pub(crate) has_failed: bool,
}

/// The replicas of this node, apart from those that have lost their address. Empty outside a cluster.
pub(crate) fn listed_replicas(ctx: Ctx) -> Vec<ListedReplica> {
    let mut count = 0;
    // SAFETY: the server returns null outside a cluster. Otherwise it returns `count` IDs, which live until they are freed here.
    unsafe {
        let ids = api!(RedisModule_GetClusterNodesList(ctx.raw(), &raw mut count));
        if ids.is_null() {
            return Vec::new();
        }
        let own = api!(RedisModule_GetMyClusterID()).cast::<NodeId>().read();
        let all = std::slice::from_raw_parts(ids, count).iter().map(|id| id.cast::<NodeId>().read());
        let replicas = all.filter_map(|id| replica_of(ctx, &own, &id)).collect();
        api!(RedisModule_FreeClusterNodesList(ids));
        replicas
    }
}

/// The node `id`, if it is a replica of `primary`.
fn replica_of(ctx: Ctx, primary: &NodeId, id: &NodeId) -> Option<ListedReplica> {
    let (mut ip, mut follows, mut port, mut flags) = ([0_u8; IP_BYTES], [0; NODE_ID_BYTES], 0, 0);
    // The server takes the ID as a C string, although its own list has no terminators.
    let id = CString::new(*id).ok()?;
    // SAFETY: the buffers have the sizes that the server fills.
    let status = unsafe {
        api!(RedisModule_GetClusterNodeInfo(
            ctx.raw(),
            id.as_ptr(),
            ip.as_mut_ptr().cast(),
            follows.as_mut_ptr().cast(),
            &raw mut port,
            &raw mut flags,
        ))
    };
    (status as isize == raw::REDISMODULE_OK && follows == *primary).then(|| ListedReplica {
        ip: ip.into_iter().take_while(|byte| *byte != 0).collect(),
        port: port.try_into().unwrap_or(0),
        has_failed: flags.cast_unsigned() & raw::REDISMODULE_NODE_FAIL != 0,
    })
}
