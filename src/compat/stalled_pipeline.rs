//! Keeps a pipeline going on Valkey after a reply that was held for replicas.
//!
//! If the rest of a command arrives while its client is blocked, the server does not parse it until the client sends more
//! (valkey#4531). So every pipeline of over 16 kB would stall. The module API cannot make the server parse again, but the server's
//! own queue of unblocked clients can.

use crate::ffi::{ClientQueue, Ctx, Level, log, server_version, wake_event_loop};
use crate::{before_sleep, state};

const CANNOT_HELP: &str = "this build of Valkey does not export the functions that keep a pipeline going behind a held reply. \
    With lockfence.replica-wait-ms, a long pipeline can stall until its client sends more. Upgrade to Valkey 9.0.6 or 9.1.2";

/// Enables the workaround at module load, on the affected versions.
pub(crate) fn prepare(ctx: Ctx) {
    if ctx.is_valkey() && matches!(server_version(), [9, 0, ..6] | [9, 1, ..2]) {
        // SAFETY: the version was just checked.
        let queue = unsafe { ClientQueue::find() };
        if queue.is_none() {
            log(Level::Warning, CANNOT_HELP);
        }
        state::with(|state| state.replica_wait.client_queue = queue);
    }
}

/// Call this when a held reply is sent. The server unblocks the client before its next sleep.
pub(crate) fn note_answered(client_id: u64) {
    if state::with(|state| state.replica_wait.client_queue.is_some()) {
        state::with(|state| state.replica_wait.answered.push(client_id));
        before_sleep::request();
    }
}

/// Makes the server parse the input of the clients that it has just unblocked.
/// Call this in the before-sleep event, before more held replies are sent.
pub(crate) fn end_turn() {
    let Some(queue) = state::with(|state| state.replica_wait.client_queue) else { return };
    let answered = state::with(|state| std::mem::take(&mut state.replica_wait.answered));
    if !answered.is_empty() {
        answered.into_iter().for_each(|client_id| queue.push(client_id));
        wake_event_loop();
    }
}
