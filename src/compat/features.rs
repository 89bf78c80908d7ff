//! What only some servers can do, where the module API does not show it.

use crate::ffi::{Ctx, server_version};

/// Whether the module's auxiliary data is in the RDB file.
pub(crate) fn has_aux_data() -> bool {
    server_version() >= [7, 2, 0]
}

/// Whether the server has `CLUSTER MIGRATESLOTS`, and reports its steps as an event.
pub(crate) fn has_valkey_slot_migration(ctx: Ctx) -> bool {
    ctx.is_valkey() && server_version() >= [9, 0, 0]
}

/// Whether an ACL can confine a user to some databases.
pub(crate) fn has_database_acls(ctx: Ctx) -> bool {
    ctx.is_valkey() && server_version() >= [9, 1, 0]
}
