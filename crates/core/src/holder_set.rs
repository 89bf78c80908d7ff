//! Several holders of one lock. A few are kept in a list, which is small. Many are indexed, so that no command reads them all.

use alloc::boxed::Box;
use alloc::collections::{BTreeMap, BTreeSet};
use alloc::vec::Vec;
use core::ops::Bound;

use crate::clock::Instant;
use crate::defrag::Mover;
use crate::holder::{Holder, StoredHolder, StoredName};
use crate::owner::OwnerName;

/// More holders than this are indexed.
const LIST_MAX: usize = 64;
/// The factor for estimating memory: the nodes of a B-tree are about half full.
const TREE_OVERHEAD: usize = 2;

/// No two holders share a name or a token.
#[derive(Clone, Debug)]
pub(crate) enum HolderSet {
    /// In the order of their tokens.
    List(Vec<StoredHolder>),
    Indexed(Box<Index>),
}

#[derive(Clone, Debug, Default)]
pub(crate) struct Index {
    by_token: BTreeMap<u64, StoredHolder>,
    tokens: BTreeMap<StoredName, u64>,
    ends: BTreeSet<(Instant, u64)>,
    /// The tokens of the leases that end after `sorted_at`.
    /// This saves commands from scanning expired holders, which can stay in the record for a long time.
    live: BTreeSet<u64>,
    sorted_at: Instant,
}

impl Index {
    fn insert(&mut self, holder: StoredHolder) {
        self.tokens.insert(holder.owner.clone(), holder.token);
        self.ends.insert((holder.lease.ends, holder.token));
        if holder.lease.is_live(self.sorted_at) {
            self.live.insert(holder.token);
        }
        self.by_token.insert(holder.token, holder);
    }

    fn remove(&mut self, token: u64) {
        if let Some(holder) = self.by_token.remove(&token) {
            self.tokens.remove(&holder.owner);
            self.ends.remove(&(holder.lease.ends, token));
            self.live.remove(&token);
        }
    }

    /// The end and the token of each lease that ends after `time`, earliest first.
    fn ends_after(&self, time: Instant) -> impl Iterator<Item = (Instant, u64)> {
        self.ends.range((Bound::Excluded((time, u64::MAX)), Bound::Unbounded)).copied()
    }

    /// The tokens in `live` whose leases have expired at `now`.
    fn newly_expired(&self, now: Instant) -> impl Iterator<Item = u64> {
        self.ends_after(self.sorted_at).map_while(move |(ends, token)| (ends <= now).then_some(token))
    }

    fn set_expired_aside(&mut self, now: Instant) {
        // If many leases have expired at once, rebuilding `live` is faster than removing them one by one.
        let many = self.live.len() / 4;
        let expired: Vec<u64> = self.newly_expired(now).take(many + 1).collect();
        self.sorted_at = self.sorted_at.max(now);
        if expired.len() > many {
            self.live = self.ends_after(now).map(|(_, token)| token).collect();
        } else {
            for token in &expired {
                self.live.remove(token);
            }
        }
    }
}

impl FromIterator<StoredHolder> for HolderSet {
    fn from_iter<I: IntoIterator<Item = StoredHolder>>(holders: I) -> Self {
        let holders = holders.into_iter();
        let mut set = Self::List(Vec::with_capacity(holders.size_hint().0.min(LIST_MAX)));
        holders.for_each(|holder| set.insert(holder));
        set
    }
}

impl HolderSet {
    pub(crate) fn len(&self) -> usize {
        match self {
            Self::List(list) => list.len(),
            Self::Indexed(index) => index.by_token.len(),
        }
    }

    /// In the order of their tokens.
    pub(crate) fn iter(&self) -> Box<dyn DoubleEndedIterator<Item = &StoredHolder> + '_> {
        match self {
            Self::List(list) => Box::new(list.iter()),
            Self::Indexed(index) => Box::new(index.by_token.values()),
        }
    }

    /// The end and the token of each lease, earliest first.
    pub(crate) fn ends(&self) -> Box<dyn Iterator<Item = (Instant, u64)> + '_> {
        match self {
            Self::List(list) => {
                let mut ends: Vec<_> = list.iter().map(|holder| (holder.lease.ends, holder.token)).collect();
                ends.sort_unstable();
                Box::new(ends.into_iter())
            }
            Self::Indexed(index) => Box::new(index.ends.iter().copied()),
        }
    }

    /// The ends of the leases that are live at `now`, earliest first.
    pub(crate) fn ends_after(&self, now: Instant) -> Box<dyn Iterator<Item = Instant> + '_> {
        match self {
            Self::List(_) => Box::new(self.ends().map(|(ends, _)| ends).filter(move |ends| *ends > now)),
            Self::Indexed(index) => Box::new(index.ends_after(now).map(|(ends, _)| ends)),
        }
    }

    /// Lets queries about live holders skip those that have expired at `now`. Later queries must not use an earlier time.
    pub(crate) fn set_expired_aside(&mut self, now: Instant) {
        if let Self::Indexed(index) = self {
            index.set_expired_aside(now);
        }
    }

    /// The holders whose lease is live at `now`, in the order of their tokens.
    pub(crate) fn live(&self, now: Instant) -> impl Iterator<Item = &StoredHolder> {
        let candidates: Box<dyn Iterator<Item = &StoredHolder>> = match self {
            Self::List(list) => Box::new(list.iter()),
            Self::Indexed(index) => Box::new(index.live.iter().filter_map(|token| index.by_token.get(token))),
        };
        candidates.filter(move |holder| holder.lease.is_live(now))
    }

    pub(crate) fn live_count(&self, now: Instant) -> usize {
        match self {
            Self::List(_) => self.live(now).count(),
            Self::Indexed(index) => index.live.len() - index.newly_expired(now).count(),
        }
    }

    /// When the next live lease ends.
    pub(crate) fn next_end(&self, now: Instant) -> Option<Instant> {
        match self {
            Self::List(_) => self.live(now).map(|holder| holder.lease.ends).min(),
            Self::Indexed(index) => index.ends_after(now).next().map(|(ends, _)| ends),
        }
    }

    pub(crate) fn last_end(&self) -> Option<Instant> {
        match self {
            Self::List(list) => list.iter().map(|holder| holder.lease.ends).max(),
            Self::Indexed(index) => index.ends.last().map(|(ends, _)| *ends),
        }
    }

    /// The holder with the highest token.
    pub(crate) fn last(&self) -> Option<Holder<'_>> {
        match self {
            Self::List(list) => list.last().map(StoredHolder::get),
            Self::Indexed(index) => index.by_token.last_key_value().map(|(_, holder)| holder.get()),
        }
    }

    pub(crate) fn by_token(&self, token: u64) -> Option<Holder<'_>> {
        match self {
            Self::List(list) => list.iter().find(|holder| holder.token == token).map(StoredHolder::get),
            Self::Indexed(index) => index.by_token.get(&token).map(StoredHolder::get),
        }
    }

    pub(crate) fn by_owner(&self, owner: OwnerName<'_>) -> Option<Holder<'_>> {
        match self {
            Self::List(list) => list.iter().map(StoredHolder::get).find(|holder| holder.owner == owner),
            Self::Indexed(index) => self.by_token(*index.tokens.get(&StoredName::new(owner))?),
        }
    }

    /// Adds a holder, replacing any holder with the same name or token.
    pub(crate) fn insert(&mut self, new: StoredHolder) {
        match self {
            Self::List(list) => {
                list.retain(|other| other.token != new.token && other.owner != new.owner);
                list.insert(list.partition_point(|other| other.token < new.token), new);
                if list.len() > LIST_MAX {
                    let mut index = Box::<Index>::default();
                    list.drain(..).for_each(|holder| index.insert(holder));
                    *self = Self::Indexed(index);
                }
            }
            Self::Indexed(index) => {
                if let Some(token) = index.tokens.get(&new.owner) {
                    index.remove(*token);
                }
                index.remove(new.token);
                index.insert(new);
            }
        }
    }

    pub(crate) fn remove(&mut self, token: u64) {
        match self {
            Self::List(list) => {
                list.retain(|holder| holder.token != token);
                if list.len() < list.capacity() / 4 {
                    list.shrink_to_fit();
                }
            }
            Self::Indexed(index) => index.remove(token),
        }
    }

    /// Moves only a list. An index cannot be moved, because its B-trees do not expose their nodes.
    pub(crate) fn defragment(&mut self, mover: &impl Mover) {
        let Self::List(list) = self else { return };
        *list = mover.moved(core::mem::take(list));
        for holder in list {
            if let StoredName::Long(name) = &mut holder.owner {
                mover.move_name(name);
            }
        }
    }

    /// The heap memory in use: exact for a list, and estimated for an index.
    pub(crate) fn heap_bytes(&self) -> usize {
        let names: usize = self.iter().map(|holder| holder.owner.heap_bytes()).sum();
        match self {
            Self::List(list) => list.capacity() * size_of::<StoredHolder>() + names,
            Self::Indexed(_) => {
                let entries = size_of::<((u64, StoredHolder), (StoredName, u64), (Instant, u64), u64)>();
                self.len() * entries * TREE_OVERHEAD + 2 * names
            }
        }
    }
}
