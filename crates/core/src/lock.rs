//! A lock: its counter and its holders. Only events change it; [`crate::transaction`] decides which.

use alloc::boxed::Box;
use alloc::vec::Vec;

use crate::clock::Instant;
use crate::defrag::Mover;
use crate::error::{RecordKind, Refusal};
use crate::event::Event;
pub use crate::holder::Holder;
use crate::holders::Holders;
use crate::idle_schedule::ScheduledTick;
use crate::ids::{Mode, Token};
use crate::limits;
use crate::owner::OwnerName;

/// A lock's record. Kept small, because a server may have millions.
#[derive(Clone, Debug, Default)]
pub struct Lock {
    counter: u64,
    holders: Holders,
    grants: u32,
    /// When the record is next checked for idleness. Events and equality ignore this field.
    pub scheduled: ScheduledTick,
}

/// One allocation of 56 bytes, the most that a 64-byte chunk of malloc holds.
const _: () = assert!(size_of::<Lock>() == 56);

impl PartialEq for Lock {
    fn eq(&self, other: &Self) -> bool {
        (self.counter, self.grants, self.last_end()) == (other.counter, other.grants, other.last_end())
            && self.holders().eq(other.holders())
    }
}

impl Lock {
    /// A lock with these values.
    pub(crate) fn from_parts(counter: u64, grants: u64, holders: Holders) -> Self {
        let grants = u32::try_from(grants).unwrap_or(u32::MAX);
        Self { counter, holders, grants, ..Self::default() }
    }

    /// The highest token that this lock has issued; 0 before the first.
    #[must_use]
    pub const fn counter(&self) -> u64 {
        self.counter
    }

    /// How often the lock was granted; stops at 2^32-1.
    #[must_use]
    pub const fn grants(&self) -> u32 {
        self.grants
    }

    /// The mode of the last grant among the holders in the record; exclusive if there is none.
    #[must_use]
    pub fn mode(&self) -> Mode {
        self.holders.mode()
    }

    /// Whether a grant in `mode` joins the holders in the record. Otherwise it replaces them.
    pub(crate) fn shares_with(&self, mode: Mode) -> bool {
        self.holders.share_with(mode)
    }

    /// All holders in the record, expired ones included, in the order of their tokens.
    pub fn holders(&self) -> impl DoubleEndedIterator<Item = Holder<'_>> {
        self.holders.iter(self.counter)
    }

    /// How many holders are in the record.
    #[must_use]
    pub fn holder_count(&self) -> usize {
        self.holders.len()
    }

    /// Lets later queries skip the holders that have expired at `now`, of which there can be a million.
    /// They stay in the record. Later queries must not use a time before `now`.
    pub fn set_expired_aside(&mut self, now: Instant) {
        self.holders.set_expired_aside(now);
    }

    /// The holders whose lease is live at `now`, in the order of their tokens.
    pub fn live(&self, now: Instant) -> impl Iterator<Item = Holder<'_>> {
        self.holders.live(self.counter, now)
    }

    /// The holder of that name, if its lease is live at `now`.
    #[must_use]
    pub fn live_holder(&self, owner: OwnerName<'_>, now: Instant) -> Option<Holder<'_>> {
        self.holder(owner).filter(|holder| holder.is_live(now))
    }

    /// The holder in the record that has this name.
    pub(crate) fn holder(&self, owner: OwnerName<'_>) -> Option<Holder<'_>> {
        self.holders.by_owner(owner, self.counter)
    }

    /// The holder in the record that has this token.
    #[must_use]
    pub fn holder_of(&self, token: Token) -> Option<Holder<'_>> {
        self.holders.by_token(token.get(), self.counter)
    }

    /// The names of the holders whose leases have expired at `now`.
    /// If there are more than [`limits::EXPIRED_AT_ONCE`], returns only the [`limits::EXPIRED_OF_MANY`] that expired first.
    #[must_use]
    pub fn expired(&self, now: Instant) -> Vec<Box<[u8]>> {
        let all = self.expired_count(now);
        let count = if all > limits::EXPIRED_AT_ONCE { limits::EXPIRED_OF_MANY } else { all };
        let earliest = self.holders.ends(self.counter).take(count);
        let expired = earliest.filter_map(|(_, token)| self.holders.by_token(token, self.counter));
        expired.map(|holder| (*holder.owner.bytes()).into()).collect()
    }

    /// How many holders are in the record whose lease has expired at `now`.
    #[must_use]
    pub fn expired_count(&self, now: Instant) -> usize {
        self.holder_count() - self.holders.live_count(now)
    }

    /// When the next live lease ends.
    #[must_use]
    pub fn next_end(&self, now: Instant) -> Option<Instant> {
        self.holders.next_end(now)
    }

    /// Whether a request of `mode` fits beside the live holders.
    #[must_use]
    pub fn fits(&self, mode: Mode, now: Instant) -> bool {
        self.fits_from(mode, now) == now
    }

    /// When a request of `mode` fits if no holder releases before its lease ends; `now` if it fits already.
    /// If some but not all holders must leave, this looks at most [`limits::LEASES_AHEAD`] leases ahead, so it can be too early.
    #[must_use]
    pub fn fits_from(&self, mode: Mode, now: Instant) -> Instant {
        // Most locks are decided without counting which holders are live.
        match mode.must_leave(self.mode(), self.holder_count()) {
            0 => now,
            all if all == self.holder_count() => self.last_end().max(now),
            _ => {
                let leaving = mode.must_leave(self.mode(), self.holders.live_count(now));
                self.holders.ends_after(now).take(leaving.min(limits::LEASES_AHEAD)).last().unwrap_or(now)
            }
        }
    }

    /// Since when the lock is free; `None` while a lease is live.
    #[must_use]
    pub fn free_since(&self, now: Instant) -> Option<Instant> {
        let last_end = self.last_end();
        (self.holder_count() == 0 || last_end <= now).then_some(last_end)
    }

    /// When the last lease in the record ends or ended.
    #[must_use]
    pub fn last_end(&self) -> Instant {
        self.holders.last_end()
    }

    /// Heap memory of the record beyond its own size, in bytes.
    #[must_use]
    pub fn heap_bytes(&self) -> usize {
        self.holders.heap_bytes()
    }

    /// Lets `mover` move that memory.
    pub fn defragment(&mut self, mover: &impl Mover) {
        self.holders.defragment(mover);
    }

    /// Whether `token` is still valid; returns the counter.
    ///
    /// A live holder's token is valid.
    /// The latest token also stays valid until the next grant, because until then there is no newer work to overwrite.
    ///
    /// That second rule excludes `TOKEN_MAX`, which no grant can supersede, and the counter of a record without
    /// grants, which was issued before the key was renamed or moved.
    ///
    /// # Errors
    /// [`Refusal::Stale`] below the counter, [`Refusal::NeverIssued`] above it.
    pub fn check(&self, token: Token, now: Instant) -> Result<u64, Refusal> {
        self.check_after_start(token, 0, || now)
    }

    /// Like [`Lock::check`], but a token below `floor_at_start` needs a live lease, because the last start or
    /// promotion may have lost a later grant. `now` is called only if the result depends on a lease.
    ///
    /// # Errors
    /// Also [`Refusal::FromBeforeStart`].
    pub fn check_after_start(
        &self,
        token: Token,
        floor_at_start: u64,
        now: impl FnOnce() -> Instant,
    ) -> Result<u64, Refusal> {
        let number = token.get();
        let latest = number == self.counter && number < limits::TOKEN_MAX && self.grants > 0;
        let is_held = || self.holder_of(token).is_some_and(|holder| holder.is_live(now()));
        if (latest && number >= floor_at_start) || is_held() {
            return Ok(self.counter);
        }
        if latest {
            return Err(Refusal::FromBeforeStart(token));
        }
        if number > self.counter {
            return Err(Refusal::NeverIssued(token));
        }
        Err(Refusal::Stale { token, counter: self.counter, kind: RecordKind::Lock })
    }

    /// Applies an event. Cannot fail: an event about an unknown holder changes nothing.
    pub fn apply(&mut self, event: &Event<'_>) {
        let Self { counter, holders, .. } = self;
        match *event {
            Event::Granted { owner, token, mode, at, lease } => {
                if !holders.share_with(mode) {
                    holders.clear(at);
                }
                // Marking a job as finished keeps its token, and gives the lock to nobody new.
                let is_mark = token <= *counter && owner.is_finished();
                holders.add(Holder { owner, token, mode, since: at, lease }, counter);
                self.grants = self.grants.saturating_add(u32::from(!is_mark));
            }
            Event::Extended { owner, token, lease } => holders.change(owner, token, lease, counter),
            Event::Ended { owner, at } => holders.remove(owner, at, *counter),
            Event::BrokenUpTo { max, at } => holders.remove_up_to(max, at, *counter),
            Event::Broken { counter: used_up, at } => {
                holders.clear(at);
                *counter = used_up.max(*counter);
            }
        }
    }

    /// Resets the record when its key is deleted, renamed or moved, keeping only the counter.
    /// Old tokens become invalid, because an earlier lock under the new name may have issued the same ones.
    pub fn leave_key(&mut self) {
        *self = Self { counter: self.counter, ..Self::default() };
    }

    /// Replaces the record with `by`, but keeps the scheduled idle check.
    pub fn replace(&mut self, by: Self) {
        *self = Self { scheduled: self.scheduled, ..by };
    }
}
