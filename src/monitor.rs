//! Makes visible what happens to leases, tokens and requests: counts for INFO, entries for LOCK.LOG and LOCK.TOP, keyspace
//! notifications.

use lockfence_core::clock::Instant;
use lockfence_core::hot_locks::{Obstacle, Setback};
use lockfence_core::ids::Token;
use lockfence_core::incidents::{Client, Incident, Kind};
use lockfence_core::notice::{LostLease, Notice};
use lockfence_core::text::{holder_name, shortened};

use crate::ffi::{Ctx, Key, ServerStr};
use crate::records::{Value, value};
use crate::{clock, state};

/// The sender of the running command.
pub(crate) fn client(ctx: Ctx) -> Client {
    Client { address: ctx.client_address(), user: ctx.user_name().map(|name| shortened(name.get().bytes())) }
}

/// Counts a lease that began or ended. `breaker` is called if it was broken.
pub(crate) fn record(db: u32, lock: &[u8], notice: &Notice, breaker: impl FnOnce() -> Client) {
    match notice {
        Notice::Granted => state::with(|state| state.stats.grants += 1),
        Notice::Released { held_us } | Notice::Finished { held_us } => {
            state::with(|state| state.stats.holds.record(*held_us));
        }
        Notice::Expired(lease) => {
            state::with(|state| state.stats.expired += 1);
            record_lost(Kind::Expired, db, lock, lease, Client::default());
        }
        Notice::Broken(lease) => record_lost(Kind::Broken, db, lock, lease, breaker()),
    }
}

fn record_lost(kind: Kind, db: u32, lock: &[u8], lease: &LostLease, client: Client) {
    let (token, holder) = (lease.token, Some(lease.holder.clone()));
    state::with(|state| {
        state.stats.holds.record(lease.held_us);
        state
            .incidents
            .add(Incident { kind, db, lock: shortened(lock), token, holder, client }, clock::now().wall);
    });
}

/// How a wait has ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum WaitEnd {
    /// With a grant, or with a refusal after a wait in the client.
    Answered,
    TimedOut,
    /// With an error, or because its client has left. Only LOCK.TOP counts such a wait.
    Interrupted,
}

/// Counts a wait of `us` that has ended.
pub(crate) fn record_wait(lock: (u32, &[u8]), us: u64, end: WaitEnd, now: Instant) {
    let timed_out = end == WaitEnd::TimedOut;
    state::with(|state| {
        state.stats.timeouts += u64::from(timed_out);
        if end != WaitEnd::Interrupted {
            state.stats.waits.record(us);
        }
        state.hot_locks.record(lock, Setback::Waited { us, timed_out }, &state.queues, now);
    });
}

/// Counts a request that was neither granted nor queued, and its `WAITED`.
pub(crate) fn record_refusal(ctx: Ctx, name: ServerStr<'_>, obstacle: Obstacle, waited_ms: u64) {
    let (lock, now) = ((ctx.db(), name.bytes()), clock::now().mono);
    state::with(|state| {
        state.stats.refused += 1;
        state.hot_locks.record(lock, Setback::Refused(obstacle), &state.queues, now);
    });
    record_wait_in_client(ctx, name, waited_ms);
}

/// Counts the `WAITED` of a request that does not join the queue.
#[inline]
pub(crate) fn record_wait_in_client(ctx: Ctx, name: ServerStr<'_>, waited_ms: u64) {
    if waited_ms > 0 {
        record_wait((ctx.db(), name.bytes()), waited_ms * 1000, WaitEnd::Answered, clock::now().mono);
    }
}

/// Notes who makes the clients in a lock's queue wait.
pub(crate) fn record_queued(lock: (u32, &[u8]), obstacle: Obstacle, now: Instant) {
    state::with(|state| state.hot_locks.record(lock, Setback::Queued(obstacle), &state.queues, now));
}

/// Counts a token that the lock or fence at `key` has rejected.
pub(crate) fn record_fenced(key: &mut Key<'_>, token: Token) {
    let (ctx, lock) = (key.ctx(), shortened(key.name().bytes()));
    let holder = match value(key) {
        Value::Lock(record) => {
            record.lock().holder_of(token).map(|holder| holder_name(&holder.owner.bytes()))
        }
        _ => None,
    };
    let incident =
        Incident { kind: Kind::Fenced, db: ctx.db(), lock, token: token.get(), holder, client: client(ctx) };
    state::with(|state| {
        state.stats.fenced += 1;
        state.incidents.add(incident, clock::now().wall);
    });
}

/// Sends the keyspace notification. All keys must be closed first.
pub(crate) fn notify(ctx: Ctx, lock: ServerStr<'_>, notice: &Notice) {
    let event = match notice {
        Notice::Granted => c"lock.granted",
        Notice::Released { .. } => c"lock.released",
        Notice::Finished { .. } | Notice::Expired(_) => c"lock.expired",
        Notice::Broken(_) => c"lock.broken",
    };
    ctx.notify(event, lock);
}
