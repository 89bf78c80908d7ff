//! The receipt, with which a client later confirms a script or a deferred command.

use crate::ffi::{Ctx, random_hex};
use crate::state;

const DIGITS: usize = 16;

/// Makes all earlier receipts invalid.
pub(super) fn renew() {
    state::with(|state| state.replica_wait.receipt = random_hex(DIGITS));
}

/// Replies with the receipt, or with null if replies do not wait for the replicas.
pub(super) fn reply(ctx: Ctx) {
    state::with(|state| {
        let wait = &state.replica_wait;
        if wait.is_on { ctx.reply_bytes(&wait.receipt) } else { ctx.reply_null() }
    });
}

/// Begins the reply to a command with `DEFER`: a list of the receipt and the command's own reply, which the caller adds.
pub(super) fn begin_deferred(ctx: Ctx) {
    ctx.reply_array(2);
    reply(ctx);
}
