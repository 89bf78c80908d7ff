//! Stops CLUSTER MIGRATESLOTS on Valkey before it loses a grant.
//!
//! The source must hold back new changes until it has sent its snapshot of the slots. Its I/O threads send them at once, and the
//! snapshot then overwrites them (valkey#4104). The server uses these threads only under load, so a migration may run until they
//! become active.

use crate::ffi::{Ctx, Event, Level, log, server_version};
use crate::{before_sleep, state};

// From Valkey's header.
pub(crate) const EVENT: u64 = 19;
const EXPORT_STARTED: u64 = 1;
const EXPORT_ABORTED: u64 = 3;
const EXPORT_COMPLETED: u64 = 5;

const STOPPED: &str = "WARNING: stopped a slot migration, because this version of Valkey would lose locks and writes \
                       while its I/O threads are active. Send CONFIG SET io-threads 1 to this node and migrate again, \
                       or upgrade to Valkey 9.0.6 or 9.1.2";
const CANNOT_STOP: &str = "WARNING: with I/O threads, this slot migration can lose locks and writes. The module cannot \
                           stop it, because CLIENT is renamed. See \"A slot migration fails\" in server-faults.md";

/// Whether this server has the fault.
pub(crate) fn needs_watching(ctx: Ctx) -> bool {
    ctx.is_valkey() && matches!(server_version(), [9, 0, ..6] | [9, 1, ..2])
}

/// The handler of [`EVENT`].
pub(crate) fn migration_changed(&Event { ctx, step, .. }: &Event) {
    match step {
        EXPORT_STARTED => {
            state::with(|state| state.slot_exports += 1);
            check_settings(ctx);
        }
        EXPORT_ABORTED => {
            if state::with(|state| state.has_closed_exports) {
                log(Level::Warning, STOPPED);
            }
            export_ended();
        }
        EXPORT_COMPLETED => export_ended(),
        _ => {}
    }
}

fn export_ended() {
    state::with(|state| {
        state.slot_exports = state.slot_exports.saturating_sub(1);
        state.watches_io_threads &= state.slot_exports > 0;
        state.has_closed_exports &= state.slot_exports > 0;
    });
}

/// Starts watching the I/O threads if they are enabled while slots are being exported.
pub(crate) fn check_settings(ctx: Ctx) {
    if state::with(|state| state.slot_exports == 0) || ctx.setting("io-threads").as_deref() == Some("1") {
        return;
    }
    if ctx.call_with(c"E", c"CLIENT", &[b"ID"]).error().is_some() {
        return log(Level::Warning, CANNOT_STOP);
    }
    state::with(|state| state.watches_io_threads = true);
    before_sleep::request();
}

/// Stops the exports if I/O threads are active. The before-sleep event is early enough: they may have sent changes in
/// this turn of the event loop, but the target cannot take over the slots before a later one.
pub(crate) fn end_turn(ctx: Ctx) {
    if state::with(|state| state.watches_io_threads)
        && ctx.server_info(c"server", c"io_threads_active").as_deref() == Some("1")
    {
        stop_exports(ctx);
    }
}

/// Closes the export connections. The server aborts each export at once, or later if a thread is reading from its connection.
/// `CLUSTER CANCELSLOTMIGRATIONS` is unsafe, because it would also resume writes while the target is taking over the slots.
fn stop_exports(ctx: Ctx) {
    let had_closed = state::with(|state| std::mem::replace(&mut state.has_closed_exports, true));
    // An export that is still connecting has no client to close.
    if ctx.call_with(c"E", c"CLIENT", &[b"KILL", b"FLAGS", b"E"]).is_null_or_zero() {
        state::with(|state| state.has_closed_exports = had_closed);
    }
}
