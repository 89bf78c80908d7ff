//! Warns of a Valkey bug that no module can work around: its I/O threads can drop replies (valkey#4060).

use crate::ffi::{Ctx, Level, log, server_version};

/// Call this at module load. `doctor` knows the same versions, and also sees threads that are enabled later.
pub(crate) fn check_settings(ctx: Ctx) {
    let version @ [major, minor, patch] = server_version();
    let is_affected = ctx.is_valkey() && matches!(version, [9, 0, ..5] | [9, 1, 0]);
    if is_affected && ctx.setting("io-threads").is_some_and(|threads| threads != "1") {
        let line = format!(
            "WARNING: with io-threads, Valkey {major}.{minor}.{patch} can drop replies, so a client can mistake \
             another reply for a grant. Set io-threads 1, or upgrade to Valkey 9.1.1 or later"
        );
        log(Level::Warning, &line);
    }
}
