//! Clients that wait for a lock: from their request to their reply.
//!
//! Each wait ends exactly once: by an answer ([`answer`]), a timeout, CLIENT UNBLOCK, or a disconnect. A grant changes the lock at once;
//! the reply follows a moment later, after other commands may have run. If no client is left to reply to, the lock is
//! released again ([`PendingGrant`]).

use std::ffi::{c_int, c_void};
use std::rc::Rc;

use lockfence_core::clock::Instant;
use lockfence_core::queue::{Answer, Contention, Outcome, Waiter};
use lockfence_core::request::{Acquire, Wait};
use lockfence_core::transaction::contention;
use lockfence_core::wait_queues::{Capacity, DbKey};
use redis_module::raw;

use crate::ffi::{BlockedClient, Callbacks, Ctx, Key, guard};
use crate::records::{Value, value};
use crate::reply::{self, Failure};
use crate::state::{self, PendingGrant, ReplyData, State};
use crate::{clock, outbox, timer};

impl ReplyData {
    /// The index of the pending grant that this reply delivers, unless another reply has delivered it.
    fn pending_grant(&self, state: &State) -> Option<usize> {
        let Outcome::Granted(granted) = &self.outcome else { return None };
        let is_this = |grant: &PendingGrant| is_grant(grant, &self.key, granted.token.get());
        // Replies are sent in the order of the grants, so the search is short.
        state.pending_grants.iter().position(is_this)
    }

    fn reply(&self, ctx: Ctx) {
        state::with(|state| {
            if let Some(index) = self.pending_grant(state) {
                state.pending_grants.remove(index);
            }
        });
        reply::outcome(ctx, &self.outcome, self.with_info, &self.key.name);
    }
}

/// A lock never issues a token twice, so key and token identify a grant.
fn is_grant(grant: &PendingGrant, key: &DbKey, token: u64) -> bool {
    (grant.token, grant.db, &grant.name) == (token, key.db, &key.name)
}

/// Blocks the client of this command until it gets the lock `name`. `Ok(false)` if the server cannot block it.
pub(crate) fn enqueue(
    ctx: Ctx,
    name: &[u8],
    request: &Acquire<'_>,
    next_check: impl FnOnce(&Waiter<BlockedClient>) -> Instant,
) -> Result<bool, Failure> {
    let (now, db) = (clock::now().mono, ctx.db());
    state::with(|state| {
        let capacity =
            Capacity { all: state.config.max_waiters, per_lock: state.config.max_waiters_per_lock };
        state.queues.check_capacity(db, name, capacity).inspect_err(|_| state.stats.queue_full += 1)
    })?;
    let can_unblock = state::with(|state| !state.ignores_client_unblock);
    let callbacks = Callbacks {
        reply: Some(reply_callback),
        unblocked: if can_unblock { Some(unblocked) } else { None },
        free: Some(free_reply_data),
        disconnect: Some(disconnected),
    };
    let Some(handle) = BlockedClient::new(ctx, callbacks) else { return Ok(false) };
    let waiter = Waiter {
        owner: request.owner.bytes().into(),
        ttl: request.ttl,
        mode: request.mode,
        min_token: request.min_token,
        with_info: request.with_info,
        since: now,
        until: match request.wait {
            Some(Wait::Ms(ms)) => Some(now.plus_ms(ms)),
            Some(Wait::Forever) | None => None,
        },
        client_id: ctx.client_id(),
        handle,
    };
    state::with(|state| state.queues.enqueue(db, name, waiter, next_check));
    timer::arm(ctx);
    Ok(true)
}

/// Answers clients that waited for a lock. They have left the queue already.
pub(crate) fn answer(db: u32, name: &[u8], answers: Vec<Answer<BlockedClient>>, now: Instant) {
    if answers.is_empty() {
        return;
    }
    let key = DbKey { db, name: name.into() };
    for Answer { waiter, outcome, .. } in answers {
        if let Outcome::Granted(grant) = &outcome {
            state::with(|state| {
                state.stats.waits.record(now.since_us(waiter.since));
                add_pending_grant(state, &key, &waiter.owner, grant.token.get());
            });
        }
        send(&waiter, outcome, &key);
    }
}

/// One grant can answer several requests of its owner. Their answers are adjacent.
fn add_pending_grant(state: &mut State, key: &DbKey, owner: &[u8], token: u64) {
    let last = state.pending_grants.back_mut();
    if let Some(last) = last.filter(|last| is_grant(last, key, token)) {
        last.replies_left += 1;
        return;
    }
    state.stats.handovers += 1;
    state.pending_grants.push_back(PendingGrant {
        db: key.db,
        name: Rc::clone(&key.name),
        owner: owner.into(),
        token,
        replies_left: 1,
        release_at: None,
    });
}

fn send(waiter: &Waiter<BlockedClient>, outcome: Outcome, key: &DbKey) {
    outbox::send(
        waiter.handle,
        Box::new(ReplyData { outcome, with_info: waiter.with_info, key: key.clone() }),
    );
}

/// The owner got its token on another connection: the grant must not be released.
pub(crate) fn confirm_grant(db: u32, name: &[u8], owner: &[u8]) {
    state::with(|state| {
        state.pending_grants.retain(|grant| grant.db != db || *grant.name != *name || *grant.owner != *owner);
    });
}

/// Answers all clients that wait for one lock, and removes its queue.
pub(crate) fn cancel_waits(db: u32, name: &[u8], outcome: &Outcome) {
    let taken = state::with(|state| state.queues.take_key(db, name));
    if taken.is_empty() {
        return;
    }
    state::with(|state| state.stats.lost += taken.len() as u64);
    let key = DbKey { db, name: name.into() };
    taken.iter().for_each(|waiter| send(waiter, outcome.clone(), &key));
}

/// The same for all locks of one database, or of the whole server.
pub(crate) fn cancel_all_waits(db: Option<u32>, outcome: &Outcome) {
    for key in state::with(|state| state.queues.contended(db)) {
        cancel_waits(key.db, &key.name, outcome);
    }
}

/// Ends the wait of the next client that has timed out. `false` if there is none.
pub(crate) fn time_out_next(ctx: Ctx, now: Instant) -> bool {
    let Some(handle) = state::with(|state| state.queues.next_timed_out(now)) else { return false };
    if let Some((key, waiter)) = remove_waiter(handle, now) {
        state::with(|state| {
            state.stats.timeouts += 1;
            state.stats.waits.record(now.since_us(waiter.since));
        });
        send(&waiter, not_granted(ctx, &key, &waiter, now), &key);
    }
    true
}

/// Removes a waiter from its queue, and schedules a check: the next one may fit now (a reader behind a writer that gave
/// up).
fn remove_waiter(handle: BlockedClient, now: Instant) -> Option<(DbKey, Waiter<BlockedClient>)> {
    state::with(|state| {
        let (key, waiter) = state.queues.remove(handle)?;
        state.queues.schedule_check(key.db, &key.name, Some(now));
        Some((key, waiter))
    })
}

/// The answer to a waiter that timed out. Only WITHINFO needs to know who holds the lock.
fn not_granted(ctx: Ctx, at: &DbKey, waiter: &Waiter<BlockedClient>, now: Instant) -> Outcome {
    if !waiter.with_info {
        return Outcome::NotGranted(Contention::default());
    }
    let before = ctx.db();
    ctx.select_db(at.db);
    let name = ctx.string(&at.name);
    let mut key = Key::to_read(ctx, name.get());
    let lock = if let Value::Lock(record) = value(&mut key) { Some(record.lock()) } else { None };
    let found = state::with(|state| contention(lock, state.queues.queue(at.db, &at.name), now));
    ctx.select_db(before);
    Outcome::NotGranted(found)
}

unsafe extern "C" fn reply_callback(
    ctx: *mut raw::RedisModuleCtx,
    _argv: *mut *mut raw::RedisModuleString,
    _argc: c_int,
) -> c_int {
    guard(|| {
        // SAFETY: the server passes a context; the data is what `send` gave it.
        let (ctx, data) = unsafe {
            let ctx = Ctx::new(ctx);
            (ctx, BlockedClient::data::<ReplyData>(ctx))
        };
        match data {
            Some(data) => data.reply(ctx),
            None => ctx.reply_null(),
        }
    });
    raw::REDISMODULE_OK as c_int
}

/// CLIENT UNBLOCK: the wait ends as if it had timed out, unless it has an answer already.
unsafe extern "C" fn unblocked(
    ctx: *mut raw::RedisModuleCtx,
    _argv: *mut *mut raw::RedisModuleString,
    _argc: c_int,
) -> c_int {
    guard(|| {
        // SAFETY: the server passes a context.
        let ctx = unsafe { Ctx::new(ctx) };
        let (handle, now) = (BlockedClient::of(ctx), clock::now().mono);
        if let Some((key, waiter)) = remove_waiter(handle, now) {
            reply::outcome(ctx, &not_granted(ctx, &key, &waiter, now), waiter.with_info, &key.name);
            handle.forget();
            timer::arm(ctx);
        } else if let Some(data) = outbox::find(handle) {
            data.reply(ctx);
        } else {
            ctx.reply_null();
        }
    });
    raw::REDISMODULE_OK as c_int
}

/// Called after the reply was sent, or if the client has disconnected. A grant that is still pending was not delivered, so the
/// timer releases the lock: nothing may be written in a callback.
unsafe extern "C" fn free_reply_data(ctx: *mut raw::RedisModuleCtx, data: *mut c_void) {
    guard(|| {
        // SAFETY: the server passes a context, and once the box that `send` gave it.
        let (ctx, data) = unsafe { (Ctx::new(ctx), Box::from_raw(data.cast::<ReplyData>())) };
        let undelivered = state::with(|state| {
            let grant = data.pending_grant(state).and_then(|index| state.pending_grants.get_mut(index))?;
            grant.replies_left -= 1;
            grant.release_at = (grant.replies_left == 0).then(|| clock::now().mono);
            grant.release_at
        });
        if undelivered.is_some() {
            timer::arm(ctx);
        }
    });
}

unsafe extern "C" fn disconnected(ctx: *mut raw::RedisModuleCtx, client: *mut raw::RedisModuleBlockedClient) {
    guard(|| {
        // SAFETY: the server passes a context and the client that disconnected.
        let (ctx, handle) = unsafe { (Ctx::new(ctx), BlockedClient::from_raw(client)) };
        if remove_waiter(handle, clock::now().mono).is_some() {
            handle.forget();
            timer::arm(ctx);
        }
    });
}
