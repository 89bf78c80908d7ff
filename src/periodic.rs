//! Work without a command: serves queues when leases end, ends waits that timed out, releases locks whose new holder has
//! disconnected, stores stand-ins, drops idle records.
//!
//! While the server is paused or fails over, nothing may be written. The work is done afterwards.

use std::ffi::c_void;

use lockfence_core::clock::Instant;
use lockfence_core::idle_schedule::{Due, Lane, ScheduledTick};
use lockfence_core::notice::Notice;
use lockfence_core::queue::Outcome;
use lockfence_core::wait_queues::DbKey;
use redis_module::raw;

use crate::commands::run_handover;
use crate::compat::{first_release, outbox};
use crate::ffi::{Ctx, Key, REPLAYS, guard, must_not_write};
use crate::records::{Value, value};
use crate::{clock, incomplete, monitor, recovery, state, timer, waiters};

/// Delay before the next try while nothing may be written.
const PAUSED_MS: u64 = 10;
/// Delay before the next try if the server refuses writes (too few replicas, a failed save).
const REFUSED_MS: u64 = 100;

// These limits keep one run of the timer from delaying other clients. Pipelines can create more work than this between two
// runs, so while the timer has a backlog, each lock change or queued request since its last run raises each limit by one.
const MAX_QUEUES: usize = 200;
const MAX_TIMEOUTS: usize = 1_000;
const MAX_IDLE_RECORDS: usize = 500;

/// The timer's callback.
pub(crate) unsafe extern "C" fn timer_fired(ctx: *mut raw::RedisModuleCtx, _data: *mut c_void) {
    guard(|| {
        // Forget the handle, so that nothing stops this timer inside its own callback.
        state::with(|state| state.timer = None);
        // SAFETY: the server passes a context.
        run(unsafe { Ctx::new(ctx) });
    });
}

/// Called by the server's cron. Does the timer's work if the timer is late because the wall clock was set back.
/// Otherwise, arms the timer for work that came from loading, replication or a role change.
pub(crate) fn cron(ctx: Ctx) {
    outbox::cron();
    let to_recover = state::with(|state| state.ledger.sweep(clock::now().mono));
    if ctx.flags() & REPLAYS == 0 && !must_not_write() {
        first_release::announce_end(ctx);
        recover(ctx, &to_recover);
    }
    incomplete::cron(ctx);
    let now = clock::now().mono;
    if !state::with(|state| state.timer.as_ref().is_some_and(|(_, due)| now > due.plus_ms(2))) {
        return timer::arm(ctx);
    }
    if let Some((timer, _)) = state::with(|state| state.timer.take()) {
        timer.stop(ctx);
    }
    run(ctx);
}

fn run(ctx: Ctx) {
    let now = clock::now().mono;
    let loading = raw::REDISMODULE_CTX_FLAGS_LOADING | raw::REDISMODULE_CTX_FLAGS_ASYNC_LOADING;
    let must_wait = ctx.flags() & loading != 0 || must_not_write();
    let extra = state::with(|state| state.work_since_run.take()).unwrap_or(0);
    if !must_wait {
        if !state::with(|state| state.is_replica) {
            release_undelivered(ctx, now);
            state::with(|state| state.queues.due_checks(now, MAX_QUEUES + extra))
                .iter()
                .for_each(|key| serve_queue(ctx, key, now));
        }
        let mut work = 0;
        while work < MAX_IDLE_RECORDS + extra
            && let Some(due) = state::with(|state| state.idle_schedule.take_due(now))
        {
            // Each holder of a dropped record is as much work as a record.
            work += check_record(ctx, due).max(1);
        }
    }
    (0..MAX_TIMEOUTS + extra).all(|_| waiters::time_out_next(ctx, now));
    state::with(|state| {
        let is_behind = !must_wait && state.next_due().is_some_and(|due| due <= now);
        state.work_since_run = is_behind.then_some(0);
    });
    timer::arm_not_before(ctx, if must_wait { now.plus_ms(PAUSED_MS) } else { now });
}

/// Grants a lock to clients that wait for it, if the server's rules for writes allow that.
fn serve_queue(ctx: Ctx, key: &DbKey, now: Instant) {
    ctx.select_db(key.db);
    match run_handover(ctx, &key.name, None) {
        Ok(()) => {}
        Err(error) if is_lost(&error) => waiters::cancel_waits(key.db, &key.name, &Outcome::LockLost),
        Err(_) => state::with(|state| {
            state.queues.schedule_check(key.db, &key.name, Some(now.plus_ms(REFUSED_MS)));
        }),
    }
}

/// Runs a transaction on locks that have missing leases, so that `SCAN`, the replicas and the AOF get their stand-ins.
fn recover(ctx: Ctx, locks: &[(u32, Box<[u8]>)]) {
    for (db, name) in locks.iter().filter(|(_, name)| recovery::has_room_for_stand_in(name)) {
        ctx.select_db(*db);
        match run_handover(ctx, name, None) {
            Ok(()) => {}
            Err(error) if is_lost(&error) => state::with(|state| state.ledger.postpone(*db, name)),
            Err(_) => return,
        }
    }
}

/// Releases locks that were granted to clients which disconnected before their reply.
fn release_undelivered(ctx: Ctx, now: Instant) {
    let is_due = |at: Option<Instant>| at.is_some_and(|at| at <= now);
    while let Some(mut grant) = state::with(|state| {
        let index = state.pending_grants.iter().position(|grant| is_due(grant.release_at))?;
        state.pending_grants.remove(index)
    }) {
        ctx.select_db(grant.db);
        let released = run_handover(ctx, &grant.name, Some((&grant.owner, grant.token)));
        if released.is_err_and(|error| !is_lost(&error)) {
            grant.release_at = Some(now.plus_ms(REFUSED_MS));
            state::with(|state| state.pending_grants.push_back(grant));
        }
    }
}

/// Whether the error means that the lock is no longer here: its slot has moved, or its key holds other data. Other errors
/// (too few replicas, a failed save, a cluster that is down) are temporary.
fn is_lost(line: &str) -> bool {
    line.contains("non local key") || line.starts_with("WRONGTYPE")
}

/// Checks a record that may be idle, and drops it if it is. Returns how many expired holders that idle record had.
fn check_record(ctx: Ctx, Due { scheduled, db, name }: Due) -> usize {
    let now = clock::now();
    ctx.select_db(db);
    let key_name = ctx.string(&name);
    // `Some` if the record may be dropped, with a notice for each of its expired leases.
    let expired: Option<Vec<Notice>> = {
        let mut key = Key::to_write(ctx, key_name.get());
        let Value::Lock(record) = value(&mut key) else { return 0 };
        if record.lock().scheduled != scheduled {
            return 0;
        }
        record.change(|lock| {
            lock.scheduled = ScheduledTick::default();
            state::with(|state| {
                let free_ms = lock.free_since(now.mono).map(|since| now.mono.since_ms(since));
                let is_idle = free_ms.is_some_and(|ms| ms >= state.config.idle_ttl_ms);
                let is_in_use = free_ms.is_none() || state.queues.queue(db, &name).is_some();
                let may_drop = is_idle
                    && !is_in_use
                    && state.drops_idle_records()
                    && state.issuer.can_forget(lock.counter(), now);
                if !may_drop {
                    let lane = if is_in_use { Lane::Lasting } else { Lane::Recent };
                    state.schedule_idle_check(db, &name, lock, lane, now);
                }
                may_drop.then(|| lock.holders().map(|holder| Notice::lost(&holder, now.mono)).collect())
            })
        })
    };
    let Some(expired) = expired else { return 0 };
    if let Some(delete) = state::with(|state| state.server_commands.delete)
        && ctx.call(c"E!", delete, &[key_name.get()]).error().is_none()
    {
        state::with(|state| state.stats.idle_dropped += 1);
        expired.iter().for_each(|notice| monitor::notify(ctx, key_name.get(), notice));
    } else if let Value::Lock(record) = value(&mut Key::to_write(ctx, key_name.get())) {
        // In a cluster, the deletion fails while the record's slot is still being imported.
        record.change(|lock| {
            state::with(|state| state.schedule_idle_check(db, &name, lock, Lane::Recent, now))
        });
    }
    expired.len()
}
