//! In a cluster, the primary asks a replica to replace it. The cluster would not, because the primary answers its pings.

use std::ffi::c_char;
use std::slice;

use lockfence_core::step_aside::Position;
use redis_module::raw;

use super::position;
use crate::ffi::{Ctx, NodeId, guard};

/// The kind of the message, which has the position that the replica must have reached.
const TAKE_OVER: u8 = 1;

pub(super) fn listen(ctx: Ctx) {
    ctx.on_cluster_message(TAKE_OVER, asked);
}

/// The replicas that can replace a primary.
fn candidates(ctx: Ctx, primary: NodeId) -> Vec<NodeId> {
    let replicas = ctx.replicas_of(primary).into_iter();
    replicas
        .filter(|replica| replica.may_fail_over && !replica.has_failed)
        .map(|replica| replica.id)
        .collect()
}

/// Asks the replica whose turn it is.
pub(super) fn ask(ctx: Ctx, turn: u64, needed: Position) {
    let replicas = NodeId::own().map(|own| candidates(ctx, own)).unwrap_or_default();
    if let Some(replica) = replicas.get(turn as usize % replicas.len().max(1)) {
        let message = [needed.history, needed.offset].map(u64::to_le_bytes);
        ctx.send_cluster_message(*replica, TAKE_OVER, message.as_flattened());
    }
}

/// On a replica. A forced failover needs the votes of most primaries, but does not compare offsets.
unsafe extern "C" fn asked(
    ctx: *mut raw::RedisModuleCtx,
    sender: *const c_char,
    _kind: u8,
    bytes: *const u8,
    len: u32,
) {
    guard(|| {
        // SAFETY: the server passes a context, an ID and that many bytes.
        let (ctx, sender, bytes) =
            unsafe { (Ctx::new(ctx), NodeId::new(sender), slice::from_raw_parts(bytes, len as usize)) };
        let ([history, offset], []) = bytes.as_chunks() else { return };
        let needed = Position { history: u64::from_le_bytes(*history), offset: u64::from_le_bytes(*offset) };
        if NodeId::own().is_some_and(|own| candidates(ctx, sender).contains(&own))
            && position(ctx, c"master_replid", c"slave_repl_offset").covers(needed)
        {
            ctx.call_with(c"E", c"CLUSTER", &[b"FAILOVER", b"FORCE"]);
        }
    });
}
