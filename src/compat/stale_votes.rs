//! A cluster node keeps the votes of an election that it has won until it may begin the next one. If it is a replica again by
//! then, `CLUSTER FAILOVER FORCE` promotes it without a new epoch, so it confirms writes that the cluster then discards.

use lockfence_core::clock::Instant;

use crate::ffi::{Ctx, server_version};

/// Whether a node that was last promoted at `promoted_at` may still have those votes.
pub(crate) fn may_have(ctx: Ctx, promoted_at: Instant, node_timeout_ms: u64, now: Instant) -> bool {
    let retry_ms = 4 * node_timeout_ms.max(1000);
    now.since_ms(promoted_at) <= retry_ms && !(ctx.is_valkey() && server_version() >= [8, 1, 0])
}
