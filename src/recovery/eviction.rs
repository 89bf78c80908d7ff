//! Leases under `maxmemory`. Evicting a held lock frees only part of its memory, because its leases must stay known.

use std::ffi::{c_char, c_int};
use std::mem;

use redis_module::raw;

use crate::ffi::{Ctx, ServerStr, api, guard, used_memory_ratio};
use crate::records::held_locks;
use crate::reply::Failure;
use crate::state::{self, State};
use crate::{clock, warnings};

/// About what a held lock takes, besides its name.
const LOCK_BYTES: usize = 300;
/// A longer name says little about the other locks.
const TYPICAL_NAME_BYTES_MAX: usize = 1000;
/// Above these shares of `maxmemory`, a server with many locks grants no more of them, and postpones their stand-ins.
const FULL_FOR_GRANTS: f32 = 0.75;
const FULL_FOR_STAND_INS: f32 = 0.95;

const REFUSAL: &str = "OOM locks take half of 'maxmemory', and evicting them would not end their leases. Raise it, release \
                       locks, or use maxmemory-policy noeviction or a volatile-* policy";

/// Called at module load and after `CONFIG SET`.
pub(super) fn check_settings(ctx: Ctx) {
    let policy = ctx.server_info(c"memory", c"maxmemory_policy").unwrap_or_default();
    let max_memory = ctx.server_info(c"memory", c"maxmemory").and_then(|bytes| bytes.parse().ok());
    // The volatile-* policies spare locks, which have no TTL.
    let may_evict_locks = policy.starts_with("allkeys");
    warnings::check_eviction(&policy, may_evict_locks);
    let must_subscribe = state::with(|state| {
        let recovery = &mut state.recovery;
        (recovery.may_evict_locks, recovery.max_memory) = (may_evict_locks, max_memory.unwrap_or(0));
        may_evict_locks && !mem::replace(&mut recovery.watches_evictions, true)
    });
    // Any subscription slows down all commands a little, so only a server that can evict locks gets one.
    if must_subscribe {
        let class = raw::REDISMODULE_NOTIFY_EVICTED as c_int;
        // SAFETY: the handler has the signature that the server calls it with.
        unsafe { api!(RedisModule_SubscribeToKeyspaceEvents(ctx.raw(), class, Some(evicted))) };
    }
}

/// Called for each evicted key, after [`crate::execute::unlinked`] if it was a lock.
unsafe extern "C" fn evicted(
    ctx: *mut raw::RedisModuleCtx,
    _class: c_int,
    _event: *const c_char,
    name: *mut raw::RedisModuleString,
) -> c_int {
    guard(|| {
        // SAFETY: the server passes a context and a live string.
        let (ctx, name) = unsafe { (Ctx::new(ctx), ServerStr::new(name)) };
        state::with(|state| {
            let was_held = state.ledger.evicted(ctx.db(), name.bytes(), clock::now());
            // The replicas delete the lock too, unless this server is stepping aside.
            if was_held && state.step_aside.gate.is_none() {
                state.step_aside.writes.note_missing_leases();
                state.ledger.store_unsaved(None);
            }
        });
    });
    raw::REDISMODULE_OK as c_int
}

/// Whether these locks, and those that lack their stand-in, take half of `maxmemory` if their names are like this one.
fn are_many(locks: usize, state: &State, name: &[u8]) -> bool {
    // The key and the idle schedule each have the name.
    let lock_bytes = LOCK_BYTES + 2 * name.len().min(TYPICAL_NAME_BYTES_MAX);
    (locks + state.ledger.missing_leases()).saturating_mul(lock_bytes) > state.recovery.max_memory / 2
}

/// For `LOCK.ACQUIRE`. Locks must keep fitting into the keyspace, because a replica knows no others.
/// Only the ledger can tell live leases from expired ones. Without a file, it has just those that were evicted.
#[inline]
pub(crate) fn admit_acquire(name: ServerStr<'_>) -> Result<(), Failure> {
    let is_crowded = state::with(|state| {
        state.recovery.may_evict_locks && are_many(state.ledger.recorded_leases(), state, name.bytes())
    });
    if is_crowded && used_memory_ratio() > FULL_FOR_GRANTS {
        Err(Failure::Line(REFUSAL.to_owned()))
    } else {
        Ok(())
    }
}

/// Whether to store a stand-in for a lock that nobody is using. Many of them would only evict each other, or fill the server.
/// But a replica that can be promoted must get them in any case.
pub(crate) fn has_room_for_stand_in(name: &[u8]) -> bool {
    state::with(|state| state.replica_wait.is_on || !are_many(held_locks() as usize, state, name))
        || used_memory_ratio() < FULL_FOR_STAND_INS
}
