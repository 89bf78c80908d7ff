//! The receipt, with which a client later confirms a script or a deferred command.
//!
//! A transaction or script cannot wait for the replicas, so it needs a receipt before its first grant or fenced write.

use crate::ffi::{Ctx, random_hex};
use crate::reply::Failure;
use crate::state::{self, ReceiptState};
use crate::warnings;

const DIGITS: usize = 16;

const NO_RECEIPT: &str = "NORECEIPT a script or MULTI cannot wait for the replicas, so this command was not run. Send it on its \
                          own, or ask for a receipt with DEFER or an earlier FENCE.CHECK lock token RECEIPT, and confirm \
                          the receipt afterwards. See \"Receipts\" in scripts.md";

/// Makes all earlier receipts invalid.
pub(super) fn renew() {
    state::with(|state| state.replica_wait.receipt = random_hex(DIGITS));
}

/// Replies with the receipt, or with null if replies do not wait for the replicas.
pub(super) fn reply(ctx: Ctx) {
    let is_given = state::with(|state| {
        let wait = &state.replica_wait;
        if wait.is_on {
            ctx.reply_bytes(&wait.receipt)
        } else {
            ctx.reply_null()
        }
        wait.is_on
    });
    if is_given && let Some(transaction) = ctx.transaction_id() {
        decide(transaction, ReceiptState::Given);
    }
}

/// Begins the reply to a command with `DEFER`: a list of the receipt and the command's own reply, which the caller adds.
pub(super) fn begin_deferred(ctx: Ctx) {
    ctx.reply_array(2);
    reply(ctx);
}

/// Refuses a grant or a fenced write that cannot wait, unless it `defers` or its transaction has been given a receipt.
///
/// After one refusal the transaction's later ones are refused too, so that `EXEC` does not run only some of them.
#[cold]
pub(super) fn require(ctx: Ctx, defers: bool) -> Result<(), Failure> {
    let transaction = ctx.transaction_id();
    let is_allowed = transaction.and_then(decided).map_or(defers, |state| state == ReceiptState::Given);
    if is_allowed {
        return Ok(());
    }
    if let Some(transaction) = transaction {
        decide(transaction, ReceiptState::Missed);
    }
    warnings::receipt_missing(ctx);
    Err(Failure::Line(NO_RECEIPT.to_owned()))
}

fn decided(transaction: u64) -> Option<ReceiptState> {
    let (latest, state) = state::with(|state| state.replica_wait.latest_transaction)?;
    (latest == transaction).then_some(state)
}

/// Only the first decision about a transaction counts.
fn decide(transaction: u64, decision: ReceiptState) {
    if decided(transaction).is_none() {
        state::with(|state| state.replica_wait.latest_transaction = Some((transaction, decision)));
    }
}
