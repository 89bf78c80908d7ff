//! In a cluster, the primary asks a replica to replace it. The cluster would not, because the primary answers its pings.

use std::ffi::c_char;
use std::slice;

use lockfence_core::step_aside::Position;
use redis_module::raw;

use super::{position, server};
use crate::compat::stale_votes;
use crate::ffi::{Ctx, NodeId, guard};
use crate::{clock, state};

/// The kind of the message, which has the position that the replica must have reached, and a deadline.
const TAKE_OVER: u8 = 1;
/// A replica that has stalled must not follow a request after its primary has continued without it, which takes 15 s.
const VALID_US: u64 = 5_000_000;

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
        let message =
            [needed.history, needed.offset, clock::now().wall.micros() + VALID_US].map(u64::to_le_bytes);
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
        let (&[history, offset, deadline], []) = bytes.as_chunks() else { return };
        let [history, offset, deadline] = [history, offset, deadline].map(u64::from_le_bytes);
        if clock::now().wall.micros() < deadline && can_replace(ctx, sender, Position { history, offset }) {
            ctx.call_with(c"E", c"CLUSTER", &[b"FAILOVER", b"FORCE"]);
        }
    });
}

fn can_replace(ctx: Ctx, primary: NodeId, needed: Position) -> bool {
    let has_stale_votes =
        |at| stale_votes::may_have(ctx, at, server::node_timeout_ms(ctx), clock::now().mono);
    NodeId::own().is_some_and(|own| candidates(ctx, primary).contains(&own))
        && position(ctx, c"master_replid", c"slave_repl_offset").covers(needed)
        && !state::with(|state| state.step_aside.promoted_at).is_some_and(has_stale_votes)
}
