//! The nodes of a cluster, and messages between the modules on them.

use std::ffi::c_char;
use std::{ptr, slice};

use redis_module::raw;

use super::{Ctx, api};

const ID_BYTES: usize = raw::REDISMODULE_NODE_ID_LEN as usize;
/// The server's `NET_IP_STR_LEN`.
const IP_BYTES: usize = 46;

/// A handler's arguments are the context, the sender's ID, the kind of message, and its bytes with their number.
pub(crate) type MessageHandler =
    unsafe extern "C" fn(*mut raw::RedisModuleCtx, *const c_char, u8, *const u8, u32);

/// Ends with a NUL, which some of the server's functions need and none provides.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct NodeId([c_char; ID_BYTES + 1]);

impl NodeId {
    /// # Safety
    /// `id` must point to the bytes of an ID.
    pub(crate) unsafe fn new(id: *const c_char) -> Self {
        let mut copy = [0; ID_BYTES + 1];
        // SAFETY: both have that many bytes.
        unsafe { ptr::copy_nonoverlapping(id, copy.as_mut_ptr(), ID_BYTES) };
        Self(copy)
    }

    /// This server's ID. `None` outside a cluster.
    pub(crate) fn own() -> Option<Self> {
        // SAFETY: the server returns null or an ID.
        unsafe {
            let id = api!(RedisModule_GetMyClusterID());
            (!id.is_null()).then(|| Self::new(id))
        }
    }
}

/// A replica in the cluster's table of nodes.
pub(crate) struct ListedReplica {
    pub(crate) id: NodeId,
    pub(crate) ip: Vec<u8>,
    pub(crate) port: u16,
    /// Whether the cluster has marked it `fail`.
    pub(crate) has_failed: bool,
    /// Whether its settings let it replace its primary.
    pub(crate) may_fail_over: bool,
}

impl Ctx {
    /// The replicas of a node in the order of their IDs, apart from those that have lost their address.
    pub(crate) fn replicas_of(self, primary: NodeId) -> Vec<ListedReplica> {
        let mut len = 0;
        // SAFETY: the server returns null or that many IDs, which are copied before the list is freed.
        let mut ids: Vec<NodeId> = unsafe {
            let list = api!(RedisModule_GetClusterNodesList(self.raw(), &raw mut len));
            if list.is_null() {
                return Vec::new();
            }
            let ids = slice::from_raw_parts(list, len).iter().map(|id| NodeId::new(*id)).collect();
            api!(RedisModule_FreeClusterNodesList(list));
            ids
        };
        ids.sort_unstable();
        ids.into_iter().filter_map(|id| self.replica(id, primary)).collect()
    }

    /// The node `id`, if it is a replica of `primary`.
    fn replica(self, id: NodeId, primary: NodeId) -> Option<ListedReplica> {
        let (mut ip, mut follows, mut port, mut flags) = ([0_u8; IP_BYTES], NodeId([0; ID_BYTES + 1]), 0, 0);
        // SAFETY: the buffers have the sizes that the server fills.
        let status = unsafe {
            api!(RedisModule_GetClusterNodeInfo(
                self.raw(),
                id.0.as_ptr(),
                ip.as_mut_ptr().cast(),
                follows.0.as_mut_ptr(),
                &raw mut port,
                &raw mut flags,
            ))
        };
        let has = |flag| flags.cast_unsigned() & flag != 0;
        (status as isize == raw::REDISMODULE_OK && follows == primary).then(|| ListedReplica {
            id,
            ip: ip.into_iter().take_while(|byte| *byte != 0).collect(),
            port: port.try_into().unwrap_or(0),
            has_failed: has(raw::REDISMODULE_NODE_FAIL),
            may_fail_over: !has(raw::REDISMODULE_NODE_NOFAILOVER),
        })
    }

    /// Does nothing outside a cluster.
    pub(crate) fn on_cluster_message(self, kind: u8, handler: MessageHandler) {
        // SAFETY: the handler has the signature that the server calls it with.
        unsafe { api!(RedisModule_RegisterClusterMessageReceiver(self.raw(), kind, Some(handler))) };
    }

    /// The message is lost if the node has no link.
    pub(crate) fn send_cluster_message(self, node: NodeId, kind: u8, bytes: &[u8]) {
        let (start, len) = (bytes.as_ptr().cast(), bytes.len() as u32);
        // SAFETY: the ID is a C string, and the server copies the message.
        unsafe { api!(RedisModule_SendClusterMessage(self.raw(), node.0.as_ptr(), kind, start, len)) };
    }
}
