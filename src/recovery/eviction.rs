//! Leases under `maxmemory`. Evicting a held lock frees only part of its memory, because its leases must stay known.

use std::ffi::{c_char, c_int};
use std::mem;

use redis_module::raw;

use crate::ffi::{Ctx, ServerStr, api, guard, used_memory_ratio};
use crate::records::held_locks;
use crate::reply::Failure;
use crate::{clock, state, warnings};

/// Locks may take one part in this many of `maxmemory`, before they count as a cause of evictions.
const PARTS: usize = 4;
/// About what a held lock takes, besides its name.
const LOCK_BYTES: usize = 300;
const NEARLY_FULL: f32 = 0.95;

const REFUSAL: &str = "OOM the leases of evicted locks take a quarter of 'maxmemory'. Raise it, release locks, or use \
                       maxmemory-policy noeviction or a volatile-* policy";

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
        state::with(|state| state.ledger.evicted(ctx.db(), name.bytes(), clock::now()));
    });
    raw::REDISMODULE_OK as c_int
}

/// For `LOCK.ACQUIRE`. The server's own limit would apply only once the leases had displaced every key.
#[inline]
pub(crate) fn admit_acquire() -> Result<(), Failure> {
    let is_full = state::with(|state| {
        let recovery = &state.recovery;
        recovery.may_evict_locks && (1..state.ledger.missing_bytes() * PARTS).contains(&recovery.max_memory)
    });
    if is_full { Err(Failure::Line(REFUSAL.to_owned())) } else { Ok(()) }
}

/// Whether to store a stand-in for a lock that nobody is using. A full cache has room for a few, which its replicas need.
/// Many would only evict each other.
pub(crate) fn has_room_for_stand_in(name: &[u8]) -> bool {
    let (missing, max_memory) =
        state::with(|state| (state.ledger.missing_leases(), state.recovery.max_memory));
    // The key and the idle schedule each have the name.
    let all_locks = (held_locks() as usize + missing).saturating_mul(LOCK_BYTES + 2 * name.len());
    all_locks < max_memory / PARTS || used_memory_ratio() < NEARLY_FULL
}
