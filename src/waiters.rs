//! Clients that wait for a lock: from their request to their reply.
//!
//! Each wait ends exactly once: by an answer ([`answer`]), a timeout, CLIENT UNBLOCK, or a disconnect. A grant changes the lock at once;
//! the reply follows a moment later, after other commands may have run. If no client is left to reply to, the lock is
//! released again ([`PendingGrant`]).

use std::ffi::{c_int, c_void};
use std::rc::Rc;

use lockfence_core::clock::Instant;
use lockfence_core::hot_locks::Obstacle;
use lockfence_core::queue::{Answer, Contention, Outcome, Place, Queue, Request, Waiter};
use lockfence_core::request::{Acquire, Wait};
use lockfence_core::transaction::{contention, next_check};
use lockfence_core::wait_queues::{Capacity, DbKey, Departure};
use redis_module::raw;

use crate::compat::outbox;
use crate::ffi::{BlockedClient, Callbacks, Ctx, Key, ServerStr, guard};
use crate::monitor::{self, WaitEnd};
use crate::records::{Value, value};
use crate::replicas::held;
use crate::reply::{self, Failure};
use crate::state::{self, PendingGrant, ReplyData, State};
use crate::{clock, timer};

impl ReplyData {
    fn reply(&self, ctx: Ctx) {
        state::with(|state| state.forget_pending_grant(self));
        reply::outcome(ctx, &self.outcome, self.with_info, &self.key.name);
    }
}

/// Queues a request that was not granted. With `WAIT` it blocks the client, if the server allows that.
/// With only `KEEP` it keeps the queue position and replies at once. `waited_ms` is its `WAITED`, unless that has been counted.
pub(crate) fn enqueue(
    ctx: Ctx,
    name: ServerStr<'_>,
    request: &Acquire<'_>,
    waited_ms: u64,
) -> Result<(), Failure> {
    let (now, db) = (clock::now().mono, ctx.db());
    state::with(|state| {
        let capacity =
            Capacity { all: state.config.max_waiters, per_lock: state.config.max_waiters_per_lock };
        let admitted = state.queues.check_capacity(db, name.bytes(), request, capacity);
        admitted.inspect_err(|_| state.stats.queue_full += 1)
    })?;
    let blocked = request.wait.and_then(|wait| block(ctx, request, wait, now));
    let is_blocked = blocked.is_some();
    let place = request.keep_ms.map(|ms| Place { ends: now.plus_ms(ms.into()), client_id: ctx.client_id() });
    let mut key = Key::to_inspect(ctx, name);
    let lock = if let Value::Lock(record) = value(&mut key) { Some(record.lock()) } else { None };
    let obstacle = lock.map_or(Obstacle::NoHolder, |lock| Obstacle::of(lock, now));
    if is_blocked || place.is_some() {
        let (owner, requests) = (request.owner.bytes().into(), blocked.into_iter().collect());
        let waiter = Waiter { owner, mode: request.mode, since: now, waited_ms, place, requests };
        state::with(|state| {
            let quarantine_ends = state.no_grants_before(now);
            let next_check = |queue: &Queue<_>| next_check(lock, queue, now).max(quarantine_ends);
            state.queues.enqueue(db, name.bytes(), waiter, next_check);
            state.count_work_for_timer();
        });
        monitor::record_queued((db, name.bytes()), obstacle, now);
    } else {
        monitor::record_refusal(ctx, name, obstacle, waited_ms);
    }
    if !is_blocked {
        let find = || state::with(|state| contention(lock, state.queues.queue(db, name.bytes()), now));
        reply::not_granted(ctx, &request.with_info.then(find).unwrap_or_default(), request.with_info);
    }
    timer::arm(ctx);
    Ok(())
}

/// Blocks the client of this command. `None` if the server cannot block it.
fn block(ctx: Ctx, request: &Acquire<'_>, wait: Wait, now: Instant) -> Option<Request<BlockedClient>> {
    let can_unblock = state::with(|state| !state.ignores_client_unblock);
    let callbacks = Callbacks {
        reply: Some(reply_callback),
        unblocked: if can_unblock { Some(unblocked) } else { None },
        free: Some(free_reply_data),
        disconnect: Some(disconnected),
    };
    Some(Request {
        handle: BlockedClient::new(ctx, callbacks)?,
        ttl: request.ttl,
        min_token: request.min_token,
        with_info: request.with_info,
        keeps: request.keep_ms.is_some(),
        until: match wait {
            Wait::Ms(ms) => Some(now.plus_ms(ms)),
            Wait::Forever => None,
        },
        client_id: ctx.client_id(),
    })
}

/// Answers clients that waited for a lock. They have left the queue already.
pub(crate) fn answer(db: u32, name: &[u8], answers: Vec<Answer<BlockedClient>>, now: Instant) {
    if answers.is_empty() {
        return;
    }
    let key = DbKey { db, name: name.into() };
    for Answer { waiter, outcome, .. } in answers {
        match &outcome {
            Outcome::Granted(grant) => {
                count_wait(&key, &waiter, WaitEnd::Answered, now);
                state::with(|state| add_pending_grant(state, &key, &waiter, grant.token.get()));
            }
            Outcome::NotGranted(_) => count_withdrawn(&key, &waiter, now),
            _ => count_wait(&key, &waiter, WaitEnd::Interrupted, now),
        }
        waiter.requests.iter().for_each(|request| send(request, outcome.clone(), &key));
    }
}

/// Tracks a grant until it is delivered.
/// One grant can answer several waiters of the same owner, and those answers are consecutive, so only the last entry can match.
fn add_pending_grant(state: &mut State, key: &DbKey, waiter: &Waiter<BlockedClient>, token: u64) {
    let replies = waiter.requests.len();
    let last = state.pending_grants.back_mut();
    if let Some(last) = last.filter(|last| last.is(key, token)) {
        last.replies_left += replies;
        return;
    }
    state.stats.handovers += 1;
    // A waiter without blocked requests is claiming its reservation, and gets the token in the running command's reply.
    if replies > 0 {
        state.pending_grants.push_back(PendingGrant {
            db: key.db,
            name: Rc::clone(&key.name),
            owner: waiter.owner.clone(),
            token,
            replies_left: replies,
            release_at: None,
        });
    }
}

fn send(request: &Request<BlockedClient>, outcome: Outcome, key: &DbKey) {
    let is_held = matches!(outcome, Outcome::Granted(_)) && state::with(|state| state.replica_wait.is_on);
    let data = Box::new(ReplyData { outcome, with_info: request.with_info, key: key.clone() });
    if is_held {
        held::hold_grant(request.handle, request.client_id, data);
    } else {
        outbox::send(request.handle, data);
    }
}

fn count_wait(key: &DbKey, waiter: &Waiter<BlockedClient>, end: WaitEnd, now: Instant) {
    monitor::record_wait((key.db, &key.name), waiter.whole_wait_us(now), end, now);
}

/// A `KEEP` position that ends without a grant counts as one timeout. Timeouts of its individual requests are not counted.
fn count_withdrawn(key: &DbKey, waiter: &Waiter<BlockedClient>, now: Instant) {
    count_wait(
        key,
        waiter,
        if waiter.place.is_some() { WaitEnd::TimedOut } else { WaitEnd::Interrupted },
        now,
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
    let (key, now) = (DbKey { db, name: name.into() }, clock::now().mono);
    taken.iter().for_each(|waiter| count_wait(&key, waiter, WaitEnd::Interrupted, now));
    let requests = taken.iter().flat_map(|waiter| &waiter.requests);
    requests.for_each(|request| send(request, outcome.clone(), &key));
}

/// The same for all locks of one database, or of the whole server.
pub(crate) fn cancel_all_waits(db: Option<u32>, outcome: &Outcome) {
    for key in state::with(|state| state.queues.contended(db)) {
        cancel_waits(key.db, &key.name, outcome);
    }
}

/// Ends the next request that has timed out, or the next place that has expired. `false` if there is none.
pub(crate) fn time_out_next(ctx: Ctx, now: Instant) -> bool {
    let Some((key, departure)) = state::with(|state| state.queues.take_timed_out(now)) else { return false };
    let requests = match departure {
        Departure::Request(request) => vec![request],
        Departure::Waiter(waiter) => {
            count_wait(&key, &waiter, WaitEnd::TimedOut, now);
            waiter.requests
        }
    };
    for request in &requests {
        send(request, not_granted(ctx, &key, request, now), &key);
    }
    true
}

/// The answer to a request that timed out. Only WITHINFO needs to know who holds the lock.
fn not_granted(ctx: Ctx, at: &DbKey, request: &Request<BlockedClient>, now: Instant) -> Outcome {
    // Null would say that the lock is busy. With `KEEP`, it only tells the client to ask again.
    if !request.keeps
        && let Some(refusal) = state::with(|state| state.why_no_grants(now))
    {
        return Outcome::Refused(refusal);
    }
    if !request.with_info {
        return Outcome::NotGranted(Contention::default());
    }
    let before = ctx.db();
    ctx.select_db(at.db);
    let name = ctx.string(&at.name);
    let mut key = Key::to_read(ctx, name.get());
    let lock = if let Value::Lock(record) = value(&mut key) {
        record.change(|lock| lock.set_expired_aside(now));
        Some(record.lock())
    } else {
        None
    };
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

/// Handles `CLIENT UNBLOCK`.
/// Unless the request is already answered, it ends as if it had timed out, and loses any `KEEP` position.
unsafe extern "C" fn unblocked(
    ctx: *mut raw::RedisModuleCtx,
    _argv: *mut *mut raw::RedisModuleString,
    _argc: c_int,
) -> c_int {
    guard(|| {
        // SAFETY: the server passes a context.
        let ctx = unsafe { Ctx::new(ctx) };
        let (handle, now) = (BlockedClient::of(ctx), clock::now().mono);
        if let Some((key, waiter)) = state::with(|state| state.queues.withdraw(handle, now)) {
            count_withdrawn(&key, &waiter, now);
            for request in &waiter.requests {
                let outcome = not_granted(ctx, &key, request, now);
                if request.handle == handle {
                    reply::outcome(ctx, &outcome, request.with_info, &key.name);
                    handle.forget();
                } else {
                    send(request, outcome, &key);
                }
            }
            timer::arm(ctx);
        } else if let Some(data) = outbox::find(handle) {
            data.reply(ctx);
        } else {
            held::withdraw(handle);
            ctx.reply_null();
        }
    });
    raw::REDISMODULE_OK as c_int
}

/// Called after the reply was sent, or if the client has disconnected. A grant that is still pending was not delivered, so the
/// timer releases the lock: nothing may be written in a callback.
unsafe extern "C" fn free_reply_data(ctx: *mut raw::RedisModuleCtx, data: *mut c_void) {
    guard(|| {
        // SAFETY: the server passes a context and the box that `send` gave it, and does so only once for each box.
        let (ctx, data) = unsafe { (Ctx::new(ctx), Box::from_raw(data.cast::<ReplyData>())) };
        let undelivered = state::with(|state| {
            let grant = state.pending_grant(&data).and_then(|index| state.pending_grants.get_mut(index))?;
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
        if held::withdraw(handle) {
            return held::note_interrupted(ctx);
        }
        let now = clock::now().mono;
        let Some((key, departure)) = state::with(|state| state.queues.disconnect(handle, now)) else {
            return;
        };
        if let Departure::Waiter(waiter) = departure {
            count_withdrawn(&key, &waiter, now);
        }
        handle.forget();
        timer::arm(ctx);
    });
}
