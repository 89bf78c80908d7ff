//! `LF.LOG key changes`: internal. Replicas and the AOF get it. It applies what the primary decided, and decides nothing
//! itself: the data here may differ.

use lockfence_core::clock::Now;
use lockfence_core::codec::{Change, FenceUpdate, read_changes};
use lockfence_core::event::Event;
use lockfence_core::fence::Fence;
use lockfence_core::idle_schedule::Lane;
use lockfence_core::lock::Lock;
use lockfence_core::text::quoted;

use crate::commands::{entry, refuse_clients};
use crate::compat::first_release;
use crate::execute::remove_ttl;
use crate::ffi::{AbortOnPanic, Arg, Call, Command, Key, Keys};
use crate::records::{LockRecord, Value, store_fence, store_lock, value};
use crate::reply::Failure;
use crate::{clock, incomplete, state};

pub(super) const COMMAND: Command = Command {
    name: c"lf.log",
    entry: entry!(run),
    flags: c"write fast",
    // With a fixed arity, the server would drop a longer form from a newer module unnoticed.
    arity: -2,
    keys: Keys::Changes,
    args: &[Arg::key(c"key"), Arg::text(c"changes")],
    summary: c"Internal: what happened to a lock or fence, for replicas and the AOF.",
    complexity: c"O(1)",
    // Not "admin" or "dangerous": the user `default` often lacks those, and may have to replay the AOF. Clients are refused anyway.
    categories: "write",
};

fn run(call: &Call<'_>) -> Result<(), Failure> {
    refuse_clients(call.ctx, "LF.LOG")?;
    let now = clock::now();
    // Write the change to a replica's AOF even if it cannot be applied, so that a newer module can replay it.
    call.ctx.replicate_verbatim();
    let changes = match call.args {
        [bytes] => read_changes(bytes, now).map_err(|corrupt| corrupt.to_string()),
        _ => Err("wrong number of arguments".to_owned()),
    };
    let changes = changes.map_err(|cause| {
        let key = quoted(call.key().bytes());
        let line =
            format!("cannot apply LF.LOG for {key}: {cause}. If a newer module wrote it, upgrade this one");
        incomplete::enter(call.ctx, &line);
        format!("ERR lockfence replication: {cause}")
    })?;
    if changes.is_empty() {
        first_release::end();
    }
    let mut key = Key::to_write(call.ctx, call.key());
    for change in changes {
        match change {
            Change::Lock(event) => apply(&mut key, &event, now),
            Change::Snapshot(by) => update(&mut key, now, |lock| lock.replace(by)),
            Change::Fence(update) => raise(&mut key, update),
            Change::Floor(floor) => {
                state::with(|state| state.issuer.observe(floor));
                first_release::begin();
            }
        }
    }
    call.ctx.signal_modified(call.key());
    call.ctx.reply_ok();
    Ok(())
}

fn apply(key: &mut Key<'_>, event: &Event<'_>, now: Now) {
    // Only a grant or a snapshot creates a record.
    if matches!(event, Event::Granted { .. }) || matches!(value(key), Value::Lock(_)) {
        update(key, now, |lock| lock.apply(event));
        remove_ttl(key);
    }
}

fn update(key: &mut Key<'_>, now: Now, work: impl FnOnce(&mut Lock)) {
    let (db, name) = (key.ctx().db(), key.name());
    let change = |lock: &mut Lock| {
        let _half_changed = AbortOnPanic;
        work(lock);
        state::with(|state| {
            state.issuer.observe(lock.counter());
            state.schedule_idle_check(db, name.bytes(), lock, Lane::Recent, now);
        });
    };
    if let Value::Lock(record) = value(key) {
        record.change(change);
    } else {
        let mut record = Box::<LockRecord>::default();
        record.change(change);
        store_lock(key, record);
    }
}

fn raise(key: &mut Key<'_>, update: FenceUpdate) {
    if let Value::Fence(fence) = value(key) {
        fence.raise(update.token);
    } else {
        let mut fence = Fence::default();
        fence.raise(update.token);
        store_fence(key, fence);
    }
    if update.expires_at_ms.is_some() {
        key.set_expires_at_ms(update.expires_at_ms);
    }
}
