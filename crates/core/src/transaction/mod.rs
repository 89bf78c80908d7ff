//! One command's work on one lock: decide, apply, record what happened, and say which waiters to answer.
//!
//! Every change of a lock on a primary goes through here. A request for the lock is decided after the queue has been served,
//! so that it does not overtake waiting clients.

mod stand_ins;

use alloc::vec::Vec;

pub use stand_ins::recovered;

use crate::clock::{Instant, Now, Ttl, sooner};
use crate::codec::Changes;
use crate::error::Refusal;
use crate::event::{Event, Lease};
use crate::ids::{Mode, Owner, Token};
use crate::limits;
use crate::lock::{Holder, Lock};
use crate::notice::Notice;
use crate::owner::OwnerName;
use crate::queue::{Answer, Contention, Grant, Outcome, Queue, Waiter, WaiterId};
use crate::recovery::Memo;
use crate::request::{Acquire, Break};
use crate::token::Issuer;

/// A lock, its queue, and the results.
#[derive(Debug)]
pub struct Transaction<'t, H> {
    /// The lock; a default one if the key does not exist.
    pub lock: &'t mut Lock,
    /// Its queue, if any client waits.
    pub queue: Option<&'t mut Queue<H>>,
    /// The server's token issuer.
    pub issuer: &'t mut Issuer,
    /// The time.
    pub now: Now,
    /// No grants are made before this.
    pub quarantine_ends: Instant,
    /// What has changed, for replicas and the AOF.
    pub changes: &'t mut Changes,
    /// Waiters that were answered.
    pub answers: &'t mut Vec<Answer<H>>,
}

impl<H> Transaction<'_, H> {
    /// LOCK.ACQUIRE. `None` if another owner has the lock or is ahead in the queue, or the quarantine has not ended: then the
    /// caller may queue the request, or renew its place.
    ///
    /// # Errors
    /// The request is refused.
    pub fn acquire(&mut self, request: &Acquire<'_>) -> Result<Option<Grant>, Refusal> {
        if self.queue.is_some() {
            self.end_expired_place(request.owner.bytes(), request.mode);
            self.serve_queue();
        }
        self.issuer.check_min_token(request.min_token, self.lock.counter(), self.now)?;
        let owner = OwnerName::new(request.owner.bytes());
        if self.lock.live_holder(owner, self.now.mono).is_none() {
            if let Some(grant) = self.replace_stand_in(owner, request)? {
                return Ok(Some(grant));
            }
            if !self.lock.fits(request.mode, self.now.mono) {
                let is_full = request.mode == Mode::Shared && self.lock.mode() == Mode::Shared;
                return if is_full { Err(Refusal::TooManyReaders) } else { Ok(None) };
            }
            if self.now.mono < self.quarantine_ends {
                let left_ms = self.quarantine_ends.left_ms(self.now.mono);
                return if request.queues() { Ok(None) } else { Err(Refusal::Quarantine { left_ms }) };
            }
            if self.queue.as_ref().is_some_and(|queue| !queue.is_empty()) {
                return self.grant_beside_queue(request);
            }
        }
        self.grant(owner, request.ttl, request.mode, request.min_token).map(Some)
    }

    /// The request's `WAITED`, or 0 if that has been counted, because its owner already waits for the lock or holds it.
    /// Call this before [`Self::acquire`].
    #[must_use]
    pub fn uncounted_wait_ms(&self, request: &Acquire<'_>) -> u64 {
        let Some(waited_ms) = request.waited_ms else { return 0 };
        let owner = request.owner.bytes();
        let waits = |queue: &Queue<H>| queue.of_kind(owner, request.mode).next().is_some();
        let is_known = self.queue.as_deref().is_some_and(waits) || self.is_held_by(OwnerName::new(owner));
        if is_known { 0 } else { waited_ms }
    }

    /// Grants a request that fits the lock although there are waiters.
    /// Either its owner must have a reservation, or all earlier waiters must have reservations that leave room for it.
    /// With `WAITED`, a waiter is earlier only if it arrived before the reader began to wait in its client.
    #[cold]
    fn grant_beside_queue(&mut self, request: &Acquire<'_>) -> Result<Option<Grant>, Refusal> {
        let (owner, mode) = (request.owner.bytes(), request.mode);
        let Some(queue) = self.queue.as_deref() else { return Ok(None) };
        let place = queue.place_of(owner, mode).map(|(id, _)| id);
        let head_start_ms = request.waited_ms.filter(|_| mode == Mode::Shared).unwrap_or(0);
        let is_later = |waiter: &Waiter<H>| self.now.mono.since_ms(waiter.since) < head_start_ms;
        let is_next = queue.next().is_none_or(|(_, next)| is_later(next)) && self.has_room(mode);
        if !is_next && !place.is_some_and(|id| queue.is_reserved(id)) {
            return Ok(None);
        }
        // The owner's blocked requests pass too, with their own TTLs and `MINTOKEN`s. This request then renews their lease.
        if queue.of_kind(owner, mode).any(|(_, waiter)| !waiter.requests.is_empty()) {
            self.serve_owner(owner, mode);
        }
        let grant = self.grant(OwnerName::new(owner), request.ttl, mode, request.min_token)?;
        self.answer(place.as_slice(), &Outcome::Granted(grant));
        Ok(Some(grant))
    }

    /// Whether a request of this mode fits beside the holders and the reservations.
    fn has_room(&self, mode: Mode) -> bool {
        let left = self.queue.as_deref().map_or(Some(mode), |queue| queue.beside_reservations(mode));
        left.is_some_and(|mode| self.lock.fits(mode, self.now.mono))
    }

    /// Removes the owner's `KEEP` position from the queue if it has expired, because the timer may be late.
    fn end_expired_place(&mut self, owner: &[u8], mode: Mode) {
        let place = self.queue.as_deref().and_then(|queue| queue.place_of(owner, mode));
        if let Some((id, _)) = place.filter(|(_, waiter)| waiter.has_expired(self.now.mono)) {
            self.dismiss(&[id]);
        }
    }

    /// `LOCK.RELEASE`: returns whether `owner` held the lock. Also removes the owner's waiting requests, and serves the queue.
    pub fn release(&mut self, owner: Owner<'_>) -> bool {
        let (name, at) = (OwnerName::new(owner.bytes()), self.now.mono);
        let held_us = self.lock.live_holder(name, at).map(|holder| at.since_us(holder.since));
        if let Some(held_us) = held_us {
            self.changes.notices.push(Notice::Released { held_us });
            self.apply(&Event::Ended { owner: name, at });
        }
        if let Some((stand_in, _)) = self.stand_in_for(name) {
            // The reply still says that the owner had lost the lock.
            self.apply(&Event::Ended { owner: OwnerName::new(&stand_in), at });
        }
        if let Some(queue) = self.queue.as_deref() {
            let ids: Vec<WaiterId> = queue.of_owner(owner.bytes()).map(|(id, _)| id).collect();
            if !ids.is_empty() {
                self.dismiss(&ids);
            }
        }
        self.serve_queue();
        held_us.is_some()
    }

    /// LOCK.EXTEND: whether `owner` held the lock; its lease now ends `ttl` from now.
    ///
    /// # Errors
    /// A MINTOKEN that is too far ahead; [`Refusal::Exhausted`] when there is no higher token.
    pub fn extend(&mut self, owner: Owner<'_>, ttl: Ttl, min: Option<Token>) -> Result<bool, Refusal> {
        self.serve_queue();
        self.issuer.check_min_token(min, self.lock.counter(), self.now)?;
        let owner = OwnerName::new(owner.bytes());
        let Some(holder) = self.lock.live_holder(owner, self.now.mono) else {
            self.extend_stand_in(owner, ttl);
            return Ok(false);
        };
        let token = self.raised(holder.token, min)?;
        self.apply(&Event::Extended { owner, token, lease: Lease::new(ttl, self.now.mono) });
        Ok(true)
    }

    /// `LOCK.EXTEND` with `OWNER`: whether `new` holds the lock now, with the token of `old`. A repeat only extends.
    ///
    /// # Errors
    /// As for [`Self::extend`]; [`Refusal::NewOwnerHolds`].
    pub fn rename(
        &mut self,
        (old, new): (Owner<'_>, Owner<'_>),
        ttl: Ttl,
        min: Option<Token>,
    ) -> Result<bool, Refusal> {
        self.serve_queue();
        let (old_name, owner, now) =
            (OwnerName::new(old.bytes()), OwnerName::new(new.bytes()), self.now.mono);
        let holder = self.lock.live_holder(old_name, now).filter(|_| old != new);
        let Some(holder @ Holder { mode, since, .. }) = holder else {
            self.issuer.check_min_token(min, self.lock.counter(), self.now)?;
            self.rename_stand_in(old_name, owner);
            return self.extend(new, ttl, min);
        };
        let former = Memo::of(&holder);
        if self.is_held_by(owner) {
            return Err(Refusal::NewOwnerHolds);
        }
        self.issuer.check_min_token(min, self.lock.counter(), self.now)?;
        let token = self.raised(former.token, min)?;
        self.note_lost_by(owner);
        let granted = Event::Granted { owner, token, mode, at: since, lease: Lease::new(ttl, now) };
        self.replace(old_name, |this| this.apply(&granted));
        if token != former.token {
            // Recovery matches leases by their tokens, so it would keep the former owner beside the new one.
            self.changes.memos.push(former.broken());
        }
        Ok(true)
    }

    /// Ends a lease, and grants the one that takes its place.
    fn replace<R>(&mut self, old: OwnerName<'_>, grant: impl FnOnce(&mut Self) -> R) -> R {
        self.apply(&Event::Ended { owner: old, at: self.now.mono });
        // The file gets the new lease first, in case the server dies in between.
        let ended = self.changes.memos.pop();
        let granted = grant(self);
        self.changes.memos.extend(ended);
        granted
    }

    /// LOCK.BREAK: how many holders lost the lock. Then serves the queue.
    pub fn break_holders(&mut self, request: Break) -> usize {
        let (counter, at) = (self.lock.counter(), self.now.mono);
        let max = request.max_token.map_or(counter, Token::get).min(counter);
        let ended = self.lock.live(at).take_while(|holder| holder.token <= max).count();
        if max < counter {
            // The counter is already above these holders' tokens, so removing the holders is enough to fence them.
            if ended > 0 {
                self.note_lost(|holder| holder.token <= max);
                self.apply(&Event::BrokenUpTo { max, at });
            }
        } else if counter > 0 {
            // Advancing the counter fences all holders.
            // It cannot pass `TOKEN_MAX`, but that token is valid only during its lease.
            let next = self.issuer.next(counter, None, self.now).map_or(limits::TOKEN_MAX, Token::get);
            self.note_lost(|_| true);
            self.apply(&Event::Broken { counter: next, at });
        }
        self.serve_queue();
        ended
    }

    /// Serves the waiters in order while they fit: those with a blocked request get a grant, and the others a reservation.
    /// Stops after [`limits::GRANTS_AT_ONCE`] owners, not counting reservations. The timer or the next command continues.
    pub fn serve_queue(&mut self) {
        let now = self.now.mono;
        if now < self.quarantine_ends {
            return;
        }
        let mut answered = 0;
        while answered < limits::GRANTS_AT_ONCE {
            let Some(queue) = self.queue.as_deref() else { return };
            if let Some(first) = queue.front().filter(|first| first.has_expired(now)) {
                self.end_expired_place(&first.owner.clone(), first.mode);
                answered += 1;
                continue;
            }
            let Some((id, next @ &Waiter { mode, .. })) = queue.next() else { return };
            let holds = self.lock.live_holder(OwnerName::new(&next.owner), now).is_some();
            if next.has_expired(now) {
                self.dismiss(&[id]);
            } else if !holds && !self.has_room(mode) {
                return;
            } else if holds || !next.requests.is_empty() {
                self.serve_owner(&next.owner.clone(), mode);
            } else {
                self.queue.iter_mut().for_each(|queue| queue.reserve(id, mode));
                continue;
            }
            answered += 1;
        }
    }

    /// Answers all of the owner's blocked requests for this kind of mode with one grant, using the longest TTL among them.
    fn serve_owner(&mut self, owner: &[u8], mode: Mode) {
        let Some(queue) = self.queue.as_deref() else { return };
        let (mut ids, mut ttl, mut min) = (Vec::new(), None, None);
        for (id, waiter) in queue.of_kind(owner, mode) {
            ids.push(id);
            for request in &waiter.requests {
                ttl = ttl.max(Some(request.ttl));
                min = min.max(request.min_token);
            }
        }
        // A waiter without a blocked request gets here only if its owner holds the lock in another mode.
        let Some(ttl) = ttl else { return self.dismiss(&ids) };
        let granted = self.grant(OwnerName::new(owner), ttl, mode, min);
        self.answer(&ids, &granted.map_or_else(Outcome::Refused, Outcome::Granted));
    }

    /// These waiters leave the queue without a grant.
    fn dismiss(&mut self, ids: &[WaiterId]) {
        let contention = self.contention();
        let waiters = contention.waiters - ids.len();
        self.answer(ids, &Outcome::NotGranted(Contention { waiters, ..contention }));
    }

    fn answer(&mut self, ids: &[WaiterId], outcome: &Outcome) {
        let Some(queue) = self.queue.as_deref_mut() else { return };
        for id in ids {
            if let Some(waiter) = queue.remove(*id) {
                self.answers.push(Answer { id: *id, waiter, outcome: outcome.clone() });
            }
        }
    }

    /// Grants a lock that the request fits, or renews the lease of an owner that holds it already.
    fn grant(
        &mut self,
        owner: OwnerName<'_>,
        ttl: Ttl,
        mode: Mode,
        min: Option<Token>,
    ) -> Result<Grant, Refusal> {
        let at = self.now.mono;
        let asked = Lease::new(ttl, at);
        if let Some(Holder { token, mode: held, lease, .. }) = self.lock.live_holder(owner, at) {
            if !held.same_kind(mode) {
                return Err(Refusal::HeldInOtherMode(held));
            }
            let renewed = self.renew(owner, (token, lease), asked, min)?;
            return Ok(Grant { available: self.available(owner, mode), ..renewed });
        }
        let token = self.issuer.next(self.lock.counter(), min, self.now)?;
        // A shared grant does not replace the other holders, so remove expired ones here.
        // There can be thousands, so each grant removes only a batch.
        if self.lock.shares_with(mode) {
            for expired in &self.lock.expired(at) {
                let expired = OwnerName::new(expired);
                self.note_lost_by(expired);
                self.apply(&Event::Ended { owner: expired, at });
            }
            self.note_lost_by(owner);
        } else if self.lock.holder_count() > 0 {
            self.note_lost(|_| true);
        }
        self.changes.notices.push(Notice::Granted);
        self.apply(&Event::Granted { owner, token: token.get(), mode, at, lease: asked });
        Ok(Grant { token, ttl_ms: ttl.ms(), renewed: false, available: self.available(owner, mode) })
    }

    /// The same owner asks again: it keeps its token (raised to a higher `MINTOKEN`) and gets the longer of both leases.
    fn renew(
        &mut self,
        owner: OwnerName<'_>,
        (token, lease): (u64, Lease),
        asked: Lease,
        min: Option<Token>,
    ) -> Result<Grant, Refusal> {
        let raised = self.raised(token, min)?;
        let longer = if asked.ends > lease.ends { asked } else { lease };
        // Emit the event even if the lease is unchanged, because it makes the module clear any TTL set with EXPIRE.
        self.apply(&Event::Extended { owner, token: raised, lease: longer });
        let token = Token::new(raised).ok_or(Refusal::Exhausted)?;
        Ok(Grant { token, ttl_ms: longer.ends.left_ms(self.now.mono), renewed: true, available: None })
    }

    /// A semaphore's free slots after a grant to `owner`, who may still be in the queue. Any other waiter comes first.
    /// Expired holders that are still in the record make the number too low, never too high.
    fn available(&self, owner: OwnerName<'_>, mode: Mode) -> Option<u32> {
        let Mode::Limit(limit) = mode else { return None };
        let has_others = |queue: &Queue<H>| queue.len() > queue.of_owner(&owner.bytes()).count();
        if self.queue.as_deref().is_some_and(has_others) {
            return Some(0);
        }
        Some(limit.saturating_sub(u32::try_from(self.lock.holder_count()).unwrap_or(u32::MAX)))
    }

    /// Raises a holder's token to at least `min`.
    /// If the counter has already reached `min`, another holder may have that token, so a new token is issued instead.
    fn raised(&self, token: u64, min: Option<Token>) -> Result<u64, Refusal> {
        let Some(min) = min.filter(|min| min.get() > token) else { return Ok(token) };
        if min.get() > self.lock.counter() {
            return Ok(min.get());
        }
        self.issuer.next(self.lock.counter(), None, self.now).map(Token::get)
    }

    /// Takes note of the holders that the next event removes.
    fn note_lost(&mut self, is_removed: impl Fn(&Holder<'_>) -> bool) {
        for holder in self.lock.holders().filter(is_removed) {
            self.changes.notices.push(Notice::lost(&holder, self.now.mono));
            self.changes.memos.push(Memo::of(&holder).broken());
        }
    }

    /// The same for one holder, if it is in the record.
    fn note_lost_by(&mut self, owner: OwnerName<'_>) {
        self.changes
            .notices
            .extend(self.lock.holder(owner).map(|holder| Notice::lost(&holder, self.now.mono)));
    }

    fn apply(&mut self, event: &Event<'_>) {
        if let Event::Ended { owner, .. } = *event {
            self.changes.memos.extend(self.lock.holder(owner).map(|holder| Memo::of(&holder).ended()));
        }
        self.lock.apply(event);
        self.issuer.observe(self.lock.counter());
        self.changes.push(event, self.now);
        if let Event::Granted { owner, .. } | Event::Extended { owner, .. } = *event {
            self.changes.memos.extend(self.lock.holder(owner).map(|holder| Memo::of(&holder)));
        }
    }

    /// Why a request was not granted.
    #[must_use]
    pub fn contention(&self) -> Contention {
        contention(Some(self.lock), self.queue.as_deref(), self.now.mono)
    }
}

/// Who holds a lock, and how many wait for it.
#[must_use]
pub fn contention<H>(lock: Option<&Lock>, queue: Option<&Queue<H>>, now: Instant) -> Contention {
    let waiters = queue.map_or(0, Queue::len);
    if let Some(first) = queue.and_then(Queue::front)
        && let Some(reserved_until) = first.absent_until()
        && lock.is_none_or(|lock| lock.fits(first.mode, now))
    {
        return Contention { ttl_ms: reserved_until.left_ms(now), owner: None, waiters };
    }
    let holder = lock.and_then(|lock| lock.live(now).next());
    Contention {
        ttl_ms: lock.and_then(|lock| lock.next_end(now)).map_or(0, |ends| ends.left_ms(now)),
        owner: holder.map(|holder| (*holder.owner.bytes()).into()),
        waiters,
    }
}

/// When the timer must next serve a queue: when its next waiter will fit, or its first reservation ends.
/// Returns `now` if that waiter holds the lock in another mode, so that it gets its error at once.
#[must_use]
pub fn next_check<H>(lock: Option<&Lock>, queue: &Queue<H>, now: Instant) -> Instant {
    let turn = queue.next().and_then(|(_, next)| {
        if lock.is_some_and(|lock| lock.live_holder(OwnerName::new(&next.owner), now).is_some()) {
            return Some(now);
        }
        let mode = queue.beside_reservations(next.mode)?;
        Some(lock.map_or(now, |lock| lock.fits_from(mode, now)))
    });
    sooner(turn, queue.front().and_then(Waiter::absent_until)).unwrap_or(now)
}
