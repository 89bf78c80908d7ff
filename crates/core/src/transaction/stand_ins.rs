//! The part of a transaction that gives lost leases to stand-ins, and back to their owners. See [`crate::recovery`].

use alloc::collections::BTreeSet;
use alloc::vec::Vec;
use core::cmp::Reverse;

use super::Transaction;
use crate::clock::{Now, Ttl};
use crate::codec::Changes;
use crate::error::Refusal;
use crate::event::{Event, Lease};
use crate::ids::{Mode, Token};
use crate::limits;
use crate::lock::{Holder, Lock};
use crate::owner::OwnerName;
use crate::queue::Grant;
use crate::recovery::{Memo, OwnerId, StandInName, Status, is_stand_in};
use crate::request::Acquire;
use crate::token::Issuer;

impl<H> Transaction<'_, H> {
    /// Brings the leases from before a start or an eviction into the lock, where it lacks them, and reports the memos that still
    /// matter anew.
    #[cold]
    pub fn recover(&mut self, mut memos: Vec<Memo>) {
        let (at, stored_counter) = (self.now.mono, self.lock.counter());
        memos.retain(|memo| memo.lease.is_live(at));
        // A broken lease comes last, because a later one may have repeated its token.
        memos.sort_by_key(|memo| (memo.token, memo.status == Status::Broken, Reverse(memo.lease.ends)));
        memos.dedup_by_key(|memo| (memo.token, memo.owner, memo.status));
        // A grant has ended all earlier leases with which it cannot share the lock.
        if let Some((token, latest)) =
            memos.iter().rev().find_map(|memo| Some((memo.token, memo.status.mode()?)))
        {
            let shares = |mode: Mode| mode != Mode::Exclusive && mode.same_kind(latest);
            memos.retain(|memo| memo.token == token || memo.status.mode().is_none_or(shares));
        }
        let known: BTreeSet<(u64, OwnerId)> = memos.iter().map(|memo| (memo.token, memo.owner)).collect();
        for memo in memos {
            let holder = Token::new(memo.token).and_then(|token| self.lock.holder_of(token));
            let lacks_memo = |holder: &Holder<'_>| !known.contains(&(memo.token, OwnerId::of(holder.owner)));
            if let Some(former) = holder.filter(lacks_memo).filter(|_| memo.token <= stored_counter) {
                let (name, stored) = (former.owner.bytes().to_vec(), Memo::of(&former));
                self.recover_renamed(OwnerName::new(&name), stored, memo);
                continue;
            }
            // Two crashes in quick succession can repeat a token.
            let holder = holder.filter(|holder| OwnerId::of(holder.owner) == memo.owner);
            let holder = holder.map(|holder| (holder.owner.bytes().to_vec(), holder.lease));
            match (memo.status, holder) {
                (Status::Broken, holder) => {
                    if let Some((name, _)) = holder {
                        self.apply(&Event::Ended { owner: OwnerName::new(&name), at });
                    }
                    self.changes.memos.push(memo);
                }
                (Status::Held(_), Some((name, stored))) if stored.is_live(at) => {
                    let lease = if stored.ends > memo.lease.ends { stored } else { memo.lease };
                    self.apply(&Event::Extended { owner: OwnerName::new(&name), token: memo.token, lease });
                }
                // The record is newer than the memo, so it knows that the lease has ended.
                (Status::Held(_), None) if memo.token <= stored_counter => {}
                (Status::Held(mode), _) => self.add_stand_in(&memo, mode),
            }
        }
    }

    /// The record and the memo have different owners for one lease, so one of them has missed a change of owner.
    fn recover_renamed(&mut self, former: OwnerName<'_>, stored: Memo, memo: Memo) {
        self.apply(&Event::Ended { owner: former, at: self.now.mono });
        let lease = if stored.lease.ends > memo.lease.ends { stored.lease } else { memo.lease };
        match memo.status {
            Status::Held(mode) => self.add_stand_in(&Memo { lease, ..memo }, mode),
            Status::Broken => self.changes.memos.push(memo),
        }
        // The stand-in has another token, so only this memo ends the former owner if the same snapshot is loaded again.
        self.changes.memos.push(stored.broken());
    }

    fn add_stand_in(&mut self, memo: &Memo, mode: Mode) {
        // A damaged file must not use up the tokens.
        let lost = if self.issuer.accepts_restored(memo.token, self.now) { memo.token } else { 0 };
        // Not the clock's token, because `LOCK.INFO` shows the stand-in before a transaction has stored it.
        let token = self.issuer.floor().max(self.lock.counter().max(lost) + 1).min(limits::TOKEN_MAX);
        let name = StandInName::new(memo.owner, memo.is_finished);
        let (owner, at) = (OwnerName::new(&name), self.now.mono);
        // An owner has two leases if a snapshot has brought it back beside its stand-in.
        let other = self.lock.holder(owner).map(|holder| holder.lease);
        let lease = other.filter(|other| other.ends > memo.lease.ends).unwrap_or(memo.lease);
        self.apply(&Event::Granted { owner, token, mode, at, lease });
    }

    /// An owner that asks again takes over from its stand-in, with a new token. `None` if it has none that it could replace.
    pub(super) fn replace_stand_in(
        &mut self,
        owner: OwnerName<'_>,
        request: &Acquire<'_>,
    ) -> Result<Option<Grant>, Refusal> {
        let Some((name, left)) = self.stand_in_for(owner) else { return Ok(None) };
        if self.now.mono < self.quarantine_ends || !self.lock.mode().same_kind(request.mode) {
            return Ok(None);
        }
        // The stand-in must stay if the grant would fail.
        self.issuer.next(self.lock.counter(), request.min_token, self.now)?;
        let ttl = request.ttl.max(left);
        self.replace(OwnerName::new(&name), |this| this.grant(owner, ttl, request.mode, request.min_token))
            .map(Some)
    }

    /// The owner has lost its lock, but still decides when the lease ends. A minimum hold time relies on that.
    #[cold]
    pub(super) fn extend_stand_in(&mut self, owner: OwnerName<'_>, ttl: Ttl) {
        let Some((name, _)) = self.stand_in_for(owner) else { return };
        let owner = OwnerName::new(&name);
        if let Some(Holder { token, .. }) = self.lock.holder(owner) {
            self.apply(&Event::Extended { owner, token, lease: Lease::new(ttl, self.now.mono) });
        }
    }

    /// Makes the stand-in of `old` stand in for `new`, which can then release it.
    #[cold]
    pub(super) fn rename_stand_in(&mut self, old: OwnerName<'_>, new: OwnerName<'_>) {
        let Some((name, _)) = self.stand_in_for(old).filter(|_| !self.is_held_by(new)) else { return };
        let (former, next) = (OwnerName::new(&name), StandInName::of(new));
        if let Some(Holder { token, mode, since, lease, .. }) = self.lock.holder(former) {
            let owner = OwnerName::new(&next);
            self.note_lost_by(owner);
            self.replace(former, |this| this.apply(&Event::Granted { owner, token, mode, at: since, lease }));
        }
    }

    /// Whether this owner holds the lock, in person or through a stand-in.
    #[must_use]
    pub fn is_held_by(&self, owner: OwnerName<'_>) -> bool {
        self.lock.live_holder(owner, self.now.mono).is_some() || self.stand_in_for(owner).is_some()
    }

    /// The name of this owner's stand-in, and what is left of its lease.
    pub(super) fn stand_in_for(&self, owner: OwnerName<'_>) -> Option<(StandInName, Ttl)> {
        // Spares an exclusive lock the hash.
        if self.lock.holder_count() <= 1 && !self.lock.holders().any(|holder| is_stand_in(holder.owner)) {
            return None;
        }
        let name = StandInName::of(owner);
        let lease = self.lock.holder(OwnerName::new(&name))?.lease;
        Some((name, Ttl::from_ms(lease.ends.left_ms(self.now.mono))?))
    }
}

/// A copy of the lock as [`Transaction::recover`] would leave it.
#[must_use]
pub fn recovered(stored: &Lock, memos: Vec<Memo>, issuer: &Issuer, now: Now) -> Lock {
    let mut copy = stored.clone();
    let (lock, issuer) = (&mut copy, &mut issuer.clone());
    let (changes, answers) = (&mut Changes::default(), &mut Vec::new());
    Transaction::<()> { lock, queue: None, issuer, now, quarantine_ends: now.mono, changes, answers }
        .recover(memos);
    copy
}
