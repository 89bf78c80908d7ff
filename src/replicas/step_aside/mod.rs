//! Connects [`lockfence_core::step_aside`] to the server: a primary that has lost fenced writes in a crash waits for a failover.

#[allow(unsafe_code, reason = "the callback of a command filter")]
mod gate;
#[allow(unsafe_code, reason = "the callback of cluster messages")]
mod takeover;

use std::ffi::CStr;

use lockfence_core::step_aside::{Position, Promoter, Wait, Writes};

use super::server;
use crate::clock;
use crate::ffi::{Ctx, Level, has_aof, log};
use crate::state::{self, LeaseFileUse, State};

const WAITING: &str = "a crash has lost fenced writes that the replicas may still have, so this server steps aside for a \
                       failover. See \"A primary steps aside\" in operations.md";

/// Called at module load.
pub(super) fn prepare(ctx: Ctx) {
    takeover::listen(ctx);
}

/// Whether this server's fenced writes are safer on its replicas than on its disk.
fn applies(state: &State) -> bool {
    state.replica_wait.is_on && state.config.lease_file != LeaseFileUse::No && !has_aof()
}

/// Reads a replication ID and an offset from `INFO`. The offset is 0 if the server reports -1.
fn position(ctx: Ctx, id: &CStr, offset: &CStr) -> Position {
    let [id, offset] = [id, offset].map(|field| ctx.server_info(c"replication", field).unwrap_or_default());
    Position::new(id.as_bytes(), offset.parse().unwrap_or(0))
}

/// Call this for each command that writes, or lets a transaction write, under a token.
#[inline]
pub(crate) fn note_fenced_write() {
    state::with(|state| state.step_aside.writes.note());
}

/// Must follow a report on the replicas, and precede the replies that it confirms.
pub(super) fn record(ctx: Ctx) {
    state::with(|state| {
        let wait = &state.replica_wait;
        let has_written = state.step_aside.writes.observe(wait.replicas.offset());
        if state.ledger.missing_leases() > 0 {
            state.step_aside.writes.note_missing_leases();
        }
        let is_current = wait.held.is_empty() && state.ledger.unsaved().is_some();
        if !has_written || is_current || !applies(state) {
            return;
        }
        let Some(offset) = wait.replicas.confirmed().map(|offset| offset.min(wait.replicas.offset())) else {
            return;
        };
        let current = || position(ctx, c"master_replid", c"master_repl_offset").history;
        let confirmed = Position { history: *state.step_aside.history.get_or_insert_with(current), offset };
        // A replica that starts to count can be behind what others have confirmed.
        if !state.ledger.unsaved().is_some_and(|stored| stored.confirmed.covers(confirmed)) {
            state.ledger.store_unsaved(state.step_aside.writes.unsaved(confirmed));
        }
    });
}

/// Call this once the last process's lease file has been read, and before any command runs.
pub(crate) fn keep_clients_out(ctx: Ctx, is_starting: bool) {
    if is_starting && state::with(|state| state.ledger.unsaved().is_some() && applies(state)) {
        gate::close(ctx);
    } else {
        forget();
    }
}

pub(super) fn is_waiting() -> bool {
    state::with(|state| state.step_aside.gate.is_some())
}

/// After a promotion or a demotion.
pub(super) fn role_changed() {
    state::with(|state| {
        state.step_aside.writes = Writes::default();
        if !state.is_replica {
            state.step_aside.promoted_at = Some(clock::now().mono);
        }
    });
    forget();
}

/// A clean shutdown loses nothing that the operator wanted to keep. But a supervisor must not end a wait by a restart.
pub(crate) fn shut_down() {
    if !is_waiting() {
        forget();
    }
}

fn forget() {
    state::with(|state| state.ledger.store_unsaved(None));
}

/// For the server's cron.
pub(crate) fn cron(ctx: Ctx) {
    // The replication ID changes when the first replica connects.
    state::with(|state| state.step_aside.history = None);
    if !is_waiting() {
        if state::with(|state| state.ledger.unsaved().is_some() && !applies(state)) {
            forget();
        }
    } else if !server::is_loading() && !keeps_waiting(ctx) {
        forget();
        gate::open(ctx);
    }
}

fn keeps_waiting(ctx: Ctx) -> bool {
    let Some(mut wait) = state::with(|state| state.step_aside.wait.take()) else {
        return begins_waiting(ctx);
    };
    let now = clock::now().mono;
    if state::with(|state| state.is_replica) {
        log(Level::Notice, "a failover has replaced this server, so it no longer steps aside");
        return false;
    }
    if server::subscribed_sentinels(ctx) > 0 {
        wait.on_sentinel(now);
    }
    let cause = if state::with(|state| state.replica_wait.is_on) {
        wait.gives_up(now).map(|cause| cause.to_string())
    } else {
        Some("its replies no longer wait for the replicas".to_owned())
    };
    if let Some(cause) = cause {
        log(
            Level::Warning,
            &format!("WARNING: this server continues without its lost fenced writes: {cause}"),
        );
        return false;
    }
    if let Some(turn) = wait.take_turn(now) {
        takeover::ask(ctx, turn, wait.unsaved().confirmed);
    }
    state::with(|state| state.step_aside.wait = Some(wait));
    true
}

fn begins_waiting(ctx: Ctx) -> bool {
    // A primary continues its snapshot's history under a new ID, and reports the first byte that the snapshot lacks.
    let next = position(ctx, c"master_replid2", c"second_repl_offset");
    let snapshot = Position { offset: next.offset.saturating_sub(1), ..next };
    let promoter = if server::is_cluster() { Promoter::Cluster } else { Promoter::Sentinels };
    let is_waiting = state::with(|state| {
        let lost = state.ledger.unsaved().filter(|unsaved| applies(state) && !unsaved.is_saved_in(snapshot));
        state.step_aside.wait = lost.map(|lost| Wait::new(lost, promoter, clock::now().mono));
        lost.is_some()
    });
    if is_waiting {
        log(Level::Warning, WAITING);
    }
    is_waiting
}
