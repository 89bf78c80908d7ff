//! Connects [`lockfence_core::recovery`] to the server: its start and shutdown, its settings, its roles and slots.

mod eviction;
mod upkeep;

use std::ffi::{CStr, c_char, c_int};
use std::{fs, mem};

use lockfence_core::hash::hash;
use lockfence_core::lock::Lock;
use lockfence_core::recovery::{Ledger, Memo};
use lockfence_core::transaction;
use redis_module::raw;

pub(crate) use self::eviction::{admit_acquire, has_room_for_stand_in};
use crate::clock;
use crate::ffi::{
    Ctx, Key, Level, REPLAYS, ServerStr, api, guard, has_aof, is_in_foreign_slot, log, server_flags,
};
use crate::lease_file::{LeaseFile, file_of_server};
use crate::records::{Value, value};
use crate::state::{self, LeaseFileUse, State};

const SUFFIX: &str = "lockfence-leases";

/// How many locks one run of the cron adds to a file that lacks them.
const CAUGHT_UP_AT_ONCE: usize = 2000;

/// Called at module load.
pub(crate) fn prepare(ctx: Ctx) {
    eviction::check_settings(ctx);
    // Any subscription slows down all commands a little, and only a cluster moves locks as a matter of routine.
    if server_flags() & raw::REDISMODULE_CTX_FLAGS_CLUSTER != 0 {
        let class = raw::REDISMODULE_NOTIFY_GENERIC as c_int;
        // SAFETY: the handler has the signature that the server calls it with.
        unsafe { api!(RedisModule_SubscribeToKeyspaceEvents(ctx.raw(), class, Some(key_changed))) };
    }
}

/// Reads the file that the last process left. Returns `false` if that has been done before.
pub(crate) fn take_over_file(ctx: Ctx) -> bool {
    if state::with(|state| mem::replace(&mut state.recovery.has_taken_over, true)) {
        return false;
    }
    let file = LeaseFile::new(file_of_server(ctx, SUFFIX));
    let name = file.path().display().to_string();
    let is_wanted = state::with(|state| state.config.lease_file != LeaseFileUse::No);
    let found = if is_wanted { file.read_when_free() } else { Ok(None) };
    let found = found.unwrap_or_else(|error| {
        log(Level::Warning, &format!("WARNING: cannot read {name} ({error}), so its leases are ignored"));
        None
    });
    let now = clock::now();
    // Without a boot ID, each start must assume that the host has crashed.
    let boot = fs::read("/proc/sys/kernel/random/boot_id").map_or(now.wall.micros(), |id| hash(0, &id));
    let (ledger, doubt) = Ledger::open(file, found.as_deref(), boot, now);
    if ledger.missing_leases() > 0 {
        log(Level::Notice, &format!("{name} has leases of {} lock(s)", ledger.missing_count()));
    }
    let wait_ms = ledger.unsure_until().left_ms(now.mono);
    if wait_ms > 0 {
        let cause = doubt.map_or_else(|| "of an earlier fault".to_owned(), |doubt| doubt.to_string());
        log(Level::Warning, &format!("{name} may lack leases, because {cause}: quarantine {wait_ms} ms"));
    }
    state::with(|state| {
        state.quarantine_ends = state.quarantine_ends.max(ledger.unsure_until());
        state.ledger = ledger;
    });
    check_settings(ctx);
    // The data that the server is about to load needs no protection.
    state::with(|state| state.recovery.is_file_behind = false);
    true
}

/// After `CONFIG SET`.
pub(crate) fn check_settings(ctx: Ctx) {
    eviction::check_settings(ctx);
    let is = |name, value| ctx.setting(name).as_deref() == Some(value);
    let syncs_aof = is("appendfsync", "always") && is("no-appendfsync-on-rewrite", "no");
    let (saves_snapshots, path) = (!is("save", ""), file_of_server(ctx, SUFFIX));
    state::with(|state| {
        (state.recovery.syncs_aof, state.recovery.saves_snapshots) = (syncs_aof, saves_snapshots);
        decide_on_file(state);
        if state.config.lease_file == LeaseFileUse::No {
            state.ledger.remove_file();
        }
        state.ledger.storage().set_path(path);
    });
    upkeep::run();
}

/// A server that syncs its AOF before each reply needs no file. One that saves nothing is meant to start empty, unless a
/// replica has its data. The cron repeats this, because an AOF counts as enabled only once it has been written.
fn decide_on_file(state: &mut State) {
    let needs_file = match state.config.lease_file {
        LeaseFileUse::No => false,
        _ if has_aof() => !state.recovery.syncs_aof,
        LeaseFileUse::Auto => state.recovery.saves_snapshots || state.replica_wait.ms > 0,
        LeaseFileUse::Yes => true,
    };
    state.recovery.is_file_behind |= needs_file && !state.ledger.needs_file;
    state.ledger.needs_file = needs_file;
}

/// Records a lock that `MIGRATE` brings, before its old node deletes it. An atomic migration waits for [`slots_arrived`].
unsafe extern "C" fn key_changed(
    ctx: *mut raw::RedisModuleCtx,
    _class: c_int,
    event: *const c_char,
    name: *mut raw::RedisModuleString,
) -> c_int {
    guard(|| {
        // SAFETY: the server passes a context, a C string and a live string.
        let (ctx, event, name) = unsafe { (Ctx::new(ctx), CStr::from_ptr(event), ServerStr::new(name)) };
        if event == c"restore" && server_flags() & REPLAYS == 0 && !is_in_foreign_slot(name) {
            record_holders(ctx, name);
        }
    });
    raw::REDISMODULE_OK as c_int
}

/// An atomic migration has ended. Until now, the old node could still release the leases that it had sent.
pub(crate) fn slots_arrived() {
    state::with(|state| state.recovery.is_file_behind = true);
}

/// A client has emptied a database, or all of them.
pub(crate) fn flushed(db: Option<u32>) {
    if server_flags() & REPLAYS == 0 {
        state::with(|state| state.ledger.flush(db));
    }
}

/// The file's entries name a database, so the leases of both are recorded anew.
pub(crate) fn swapped(first: u32, second: u32) {
    if first != second && server_flags() & REPLAYS == 0 {
        state::with(|state| {
            state.ledger.flush(Some(first));
            state.ledger.flush(Some(second));
            state.recovery.is_file_behind = true;
        });
    }
}

pub(crate) fn cron(ctx: Ctx) {
    state::with(decide_on_file);
    upkeep::cron();
    if server_flags() & REPLAYS == 0 {
        catch_up(ctx);
    }
}

/// Records leases that were granted while this server kept no file. Opening a key can expire it, which only the cron may do.
fn catch_up(ctx: Ctx) {
    let keys = state::with(|State { recovery, ledger, idle_schedule, .. }| {
        if mem::take(&mut recovery.is_file_behind) && ledger.needs_file {
            ledger.store_missing(clock::now());
            recovery.unrecorded_keys = idle_schedule.keys().collect();
        }
        match recovery.unrecorded_keys.len().checked_sub(CAUGHT_UP_AT_ONCE) {
            Some(rest) => recovery.unrecorded_keys.split_off(rest),
            None => mem::take(&mut recovery.unrecorded_keys),
        }
    });
    for (db, name) in keys {
        ctx.select_db(db);
        record_holders(ctx, ctx.string(&name).get());
    }
}

fn record_holders(ctx: Ctx, name: ServerStr<'_>) {
    if let Value::Lock(record) = value(&mut Key::to_inspect(ctx, name)) {
        let memos: Vec<Memo> = record.lock().holders().map(|holder| Memo::of(&holder)).collect();
        state::with(|state| state.ledger.record(ctx.db(), name.bytes(), &memos, clock::now()));
    }
}

/// For commands that may not write: the lock as its next transaction will find it, if it has leases to recover.
pub(crate) fn recovered(ctx: Ctx, name: ServerStr<'_>, stored: &Lock) -> Option<Lock> {
    state::with(|state| {
        if state.ledger.missing_leases() == 0 {
            return None;
        }
        let memos = state.ledger.missing(ctx.db(), name.bytes())?;
        Some(transaction::recovered(stored, memos, &state.issuer, clock::now()))
            .filter(|lock| lock.counter() > 0)
    })
}

/// The server has written its last snapshot, if any.
pub(crate) fn shut_down(ctx: Ctx) {
    let unsaved = ctx.server_info(c"persistence", c"rdb_changes_since_last_save");
    let is_saved = has_aof() || unsaved.as_deref() == Some("0");
    state::with(|state| {
        state.ledger.close(is_saved, clock::now().mono);
        state.ledger.storage().hand_over();
    });
}
