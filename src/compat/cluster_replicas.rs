//! On Valkey 8.0.0, a module that runs `CLUSTER REPLICAS` crashes the server, which reads the caller's connection.
//!
//! The module API lists the same nodes, but not whether they answer pings. A pause for a replica that still answers
//! therefore lasts the whole wait time there, and not half of it.

use crate::ffi::{Ctx, ListedReplica, NodeId, server_version};
use crate::state;

/// The replicas of this primary, or `None` on a server that can run the command.
pub(crate) fn without_command(ctx: Ctx) -> Option<Vec<ListedReplica>> {
    let is_valkey = state::with(|state| state.replica_wait.is_valkey);
    // The release candidates of 8.0.0 have the version 7.9.240.
    let is_affected = is_valkey && matches!(server_version(), [7, 9, _] | [8, 0, 0]);
    is_affected.then(|| NodeId::own().map(|own| ctx.replicas_of(own)).unwrap_or_default())
}
