//! The nodes of a cluster, and messages between the modules on them.

use std::ffi::{c_char, c_int};
use std::{ptr, slice};

use redis_module::raw;

use super::{Ctx, api};

const ID_BYTES: usize = raw::REDISMODULE_NODE_ID_LEN as usize;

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

impl Ctx {
    /// The nodes that this server knows, in the order of their IDs.
    pub(crate) fn cluster_nodes(self) -> Vec<NodeId> {
        let mut len = 0;
        // SAFETY: the server returns null or that many IDs, which are copied before the list is freed.
        unsafe {
            let list = api!(RedisModule_GetClusterNodesList(self.raw(), &raw mut len));
            if list.is_null() {
                return Vec::new();
            }
            let mut ids: Vec<_> =
                slice::from_raw_parts(list, len).iter().map(|id| NodeId::new(*id)).collect();
            api!(RedisModule_FreeClusterNodesList(list));
            ids.sort_unstable();
            ids
        }
    }

    /// Whether `node` is a replica of `primary` that has not failed, and whose settings allow a failover.
    pub(crate) fn can_replace(self, node: NodeId, primary: NodeId) -> bool {
        let (mut followed, mut flags): (NodeId, c_int) = (NodeId([0; ID_BYTES + 1]), 0);
        // SAFETY: the server fills at most an ID's bytes, and skips the fields that are null.
        unsafe {
            api!(RedisModule_GetClusterNodeInfo(
                self.raw(),
                node.0.as_ptr(),
                ptr::null_mut(),
                followed.0.as_mut_ptr(),
                ptr::null_mut(),
                &raw mut flags
            ))
        };
        let obstacles = raw::REDISMODULE_NODE_FAIL | raw::REDISMODULE_NODE_NOFAILOVER;
        followed == primary && flags.cast_unsigned() & obstacles == 0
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
