//! Keeps clients and replicas away from the data. A filter cannot reply, so it puts a command that fails in place of theirs.

use std::ffi::CStr;

use lockfence_core::step_aside::Position;
use redis_module::raw;

use super::server;
use crate::clock;
use crate::ffi::{Ctx, Filter, FilteredCommand, guard};
use crate::state::{self, Gate, State};

/// What replicas, sentinels, operators and drivers that connect need. None of these touches a key.
const ALLOWED: &str = "acl auth client cluster command config discard echo exec hello info latency module monitor multi \
                       psubscribe publish pubsub punsubscribe quit readonly replconf replicaof reset role select shutdown \
                       slaveof slowlog subscribe time unsubscribe";

pub(super) fn close(ctx: Ctx) {
    let gate = Filter::register(ctx, filter).map(|filter| Gate { filter, has_refused: false });
    state::with(|state| state.step_aside.gate = gate);
}

pub(super) fn open(ctx: Ctx) {
    let Some(gate) = state::with(|state| state.step_aside.gate.take()) else { return };
    gate.filter.unregister(ctx);
    // An open MULTI may have queued refusals, and would otherwise run in part.
    if gate.has_refused {
        ctx.call_with(c"E", c"CLIENT", &[b"KILL", b"TYPE", b"normal"]);
    }
}

unsafe extern "C" fn filter(raw: *mut raw::RedisModuleCommandFilterCtx) {
    guard(|| {
        // SAFETY: the server passes the command that it is about to run.
        let mut command = unsafe { FilteredCommand::new(raw) };
        if let Some(refusal) = state::with(|state| refusal_of(&command, state)) {
            command.rename(refusal);
        }
    });
}

fn refusal_of(command: &FilteredCommand, state: &mut State) -> Option<&'static CStr> {
    let is = |name: &str| command.word(0).eq_ignore_ascii_case(name.as_bytes());
    if state.is_replica || server::is_loading() || ALLOWED.split(' ').any(is) {
        return None;
    }
    let (wait, now) = (state.step_aside.wait.as_mut(), clock::now().mono);
    if is("ping") {
        return wait?.looks_down(now).then_some(c"LF.DOWN");
    }
    if let Some(wait) = wait.filter(|_| is("psync")) {
        // A replica asks for the first byte that it lacks.
        let next = str::from_utf8(command.word(2)).ok().and_then(|text| text.parse().ok()).unwrap_or(0_u64);
        wait.on_sync_request(Position::new(command.word(1), next.saturating_sub(1)), now);
        state.ledger.store_unsaved(Some(wait.unsaved()));
    } else {
        state.step_aside.gate.as_mut()?.has_refused = true;
    }
    Some(c"LF.LOADING")
}
