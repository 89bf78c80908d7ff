//! Keeps the module's own commands working in a cluster of Valkey 9.1, after a script has mixed the keys of two slots.
//!
//! Scripts and modules run their commands on clients from one pool. The server marks a client whose command spans two slots,
//! and never removes the mark, so every later command on that client fails with `non local key`, even `ROLE`.
//! The module API cannot remove the mark, but the server's own functions can.

use redis_module::raw;

use crate::ffi::{Ctx, Level, clean_pooled_clients, log, server_flags, server_version};

const CANNOT_HELP: &str = "this build of Valkey does not export the functions that clean a pooled client. \
    A script with keys in two slots can stop locking and fenced writes until the server restarts";

/// Enables the workaround at module load, on the affected versions.
pub(crate) fn prepare(ctx: Ctx) {
    let is_cluster = server_flags() & raw::REDISMODULE_CTX_FLAGS_CLUSTER != 0;
    if is_cluster && ctx.is_valkey() && matches!(server_version(), [9, 1, _]) {
        // SAFETY: the version was just checked.
        if unsafe { clean_pooled_clients() }.is_none() {
            log(Level::Warning, CANNOT_HELP);
        }
    }
}
