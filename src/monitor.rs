//! Makes visible what happens to leases and tokens: counts for INFO, entries for LOCK.LOG, keyspace notifications.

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
        Notice::Released { held_us } => state::with(|state| state.stats.holds.record(*held_us)),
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
        Notice::Expired(_) => c"lock.expired",
        Notice::Broken(_) => c"lock.broken",
    };
    ctx.notify(event, lock);
}
