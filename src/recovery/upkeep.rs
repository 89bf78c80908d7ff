//! Keeps the lease file whole, small, on the disk, and where the next start will look for it.

use std::io;

use crate::lease_file::Condition;
use crate::state::{self, State};
use crate::{clock, warnings};

const PERIOD_MS: u64 = 400;
/// A large file that cannot be written is tried again less often, so that the server spends one part in this many on it.
const PARTS_OF_TIME: u64 = 20;

pub(super) fn cron() {
    let is_due = state::with(|state| {
        // A `CONFIG SET` that fails has no event, but may have replaced the handler.
        state.ledger.storage().catch_faults();
        state.ledger.storage().is_detached() || clock::now().mono >= state.recovery.next_upkeep
    });
    if is_due {
        run();
    }
}

pub(super) fn run() {
    let began = clock::now().mono;
    let error = state::with(mend);
    let ended = clock::now().mono;
    let pause_ms = PERIOD_MS.max(ended.since_ms(began) * PARTS_OF_TIME);
    state::with(|state| {
        state.recovery.next_upkeep = ended.plus_ms(if error.is_some() { pause_ms } else { PERIOD_MS });
    });
    if let Some(error) = error {
        warnings::lease_file_failed(&error);
    }
}

fn mend(State { ledger, recovery, .. }: &mut State) -> Option<io::Error> {
    let mut error = ledger.storage().take_error();
    let mut is_misplaced = false;
    ledger.storage().catch_faults();
    match ledger.storage().condition() {
        Condition::Broken => {
            error = Some(io::Error::other("it was truncated, or its disk is full or broken"));
            ledger.abandon_file();
        }
        Condition::Misplaced => is_misplaced = !ledger.rewrite(clock::now()),
        Condition::Sound => {
            ledger.shrink(clock::now());
            // A file that could not shrink is still valid.
            ledger.storage().take_error();
        }
    }
    recovery.is_file_behind |= ledger.repair();
    recovery.is_file_failing = is_misplaced || ledger.is_incomplete();
    if !ledger.storage().is_syncing() && ledger.take_sync_request() {
        ledger.storage().sync();
    }
    ledger.storage().take_error().or(error)
}
