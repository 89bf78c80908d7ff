//! Compact storage for the holders of a lock. Nearly every lock has one exclusive holder, whose token is the lock's counter.

use alloc::boxed::Box;
use alloc::vec::Vec;

use crate::clock::Instant;
use crate::defrag::Mover;
use crate::event::Lease;
use crate::holder::{Holder, StoredHolder};
use crate::holder_set::HolderSet;
use crate::ids::Mode;
use crate::owner::{Form, OwnerName, Packed};

/// The holders of one lock. `One` and `OneWithLongName` store no token, because it equals the lock's counter.
#[derive(Clone, Debug)]
pub(crate) enum Holders {
    /// The lock has had no holder since this time.
    None(Instant),
    /// One in exclusive mode, whose token is the counter.
    One { owner: Packed, term: Term },
    /// Like `One`, but with a name that cannot be stored inline.
    OneWithLongName { owner: Box<[u8]>, term: Term },
    /// Every other case, including a single holder that does not fit the variants above.
    Several(HolderSet),
}

/// When a holder was granted the lock, and its lease. Stored as bytes to avoid padding.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Term {
    since_us: [u8; 8],
    ends_us: [u8; 8],
    length_ms: [u8; 5],
}

impl Term {
    fn new(since: Instant, lease: Lease) -> Self {
        // 40 bits of milliseconds cover 34 years, and a lease lasts at most one year.
        let [length_ms @ .., _, _, _] = lease.length_ms.to_le_bytes();
        let (since_us, ends_us) = (since.micros().to_le_bytes(), lease.ends.micros().to_le_bytes());
        Self { since_us, ends_us, length_ms }
    }

    const fn since(&self) -> Instant {
        Instant::from_micros(i64::from_le_bytes(self.since_us))
    }

    const fn lease(&self) -> Lease {
        let [a, b, c, d, e] = self.length_ms;
        let length_ms = u64::from_le_bytes([a, b, c, d, e, 0, 0, 0]);
        Lease { ends: Instant::from_micros(i64::from_le_bytes(self.ends_us)), length_ms }
    }
}

impl Default for Holders {
    fn default() -> Self {
        Self::None(Instant::default())
    }
}

impl Holders {
    /// Stores `all`, whose tokens must not exceed `counter`. `free_since` is used only if `all` is empty.
    /// Returns `None` if two holders share a name or a token.
    pub(crate) fn of(all: Vec<StoredHolder>, counter: u64, free_since: Instant) -> Option<Self> {
        let mut holders = Self::None(free_since);
        match &*all {
            [] => return Some(holders),
            [sole] if holders.set_sole(&sole.get(), counter) => return Some(holders),
            _ => {}
        }
        let count = all.len();
        let several = HolderSet::from_iter(all);
        (several.len() == count).then_some(Self::Several(several))
    }

    /// All of them, in the order of their tokens. `counter` is the lock's.
    pub(crate) fn iter(&self, counter: u64) -> impl DoubleEndedIterator<Item = Holder<'_>> {
        let several = self.several().into_iter().flat_map(HolderSet::iter);
        self.sole(counter).into_iter().chain(several.map(StoredHolder::get))
    }

    /// The end and the token of each lease, earliest first.
    pub(crate) fn ends(&self, counter: u64) -> impl Iterator<Item = (Instant, u64)> {
        let sole = self.sole(counter).map(|sole| (sole.lease.ends, sole.token));
        sole.into_iter().chain(self.several().into_iter().flat_map(HolderSet::ends))
    }

    /// The ends of the leases that are live at `now`, earliest first.
    pub(crate) fn ends_after(&self, now: Instant) -> Box<dyn Iterator<Item = Instant> + '_> {
        match self {
            Self::Several(several) => several.ends_after(now),
            _ => Box::new(self.next_end(now).into_iter()),
        }
    }

    /// See [`crate::lock::Lock::set_expired_aside`].
    pub(crate) fn set_expired_aside(&mut self, now: Instant) {
        if let Self::Several(several) = self {
            several.set_expired_aside(now);
        }
    }

    /// Those whose lease is live at `now`, in the order of their tokens.
    pub(crate) fn live(&self, counter: u64, now: Instant) -> impl Iterator<Item = Holder<'_>> {
        let several = self.several().into_iter().flat_map(move |several| several.live(now));
        self.sole(counter).filter(|sole| sole.is_live(now)).into_iter().chain(several.map(StoredHolder::get))
    }

    pub(crate) fn live_count(&self, now: Instant) -> usize {
        match self {
            Self::Several(several) => several.live_count(now),
            _ => usize::from(self.next_end(now).is_some()),
        }
    }

    /// When the next live lease ends.
    pub(crate) fn next_end(&self, now: Instant) -> Option<Instant> {
        match self {
            Self::None(_) => None,
            Self::One { term, .. } | Self::OneWithLongName { term, .. } => {
                Some(term.lease().ends).filter(|ends| *ends > now)
            }
            Self::Several(several) => several.next_end(now),
        }
    }

    pub(crate) fn by_owner(&self, owner: OwnerName<'_>, counter: u64) -> Option<Holder<'_>> {
        match self {
            Self::Several(several) => several.by_owner(owner),
            _ => self.sole(counter).filter(|sole| sole.owner == owner),
        }
    }

    pub(crate) fn by_token(&self, token: u64, counter: u64) -> Option<Holder<'_>> {
        match self {
            Self::Several(several) => several.by_token(token),
            _ => self.sole(counter).filter(|sole| sole.token == token),
        }
    }

    /// The mode of the holder with the highest token; exclusive if there is none.
    pub(crate) fn mode(&self) -> Mode {
        self.several().and_then(HolderSet::last).map_or(Mode::Exclusive, |holder| holder.mode)
    }

    /// Whether a grant in `mode` joins them. Otherwise it replaces them.
    pub(crate) fn share_with(&self, mode: Mode) -> bool {
        mode != Mode::Exclusive && self.mode().same_kind(mode)
    }

    const fn several(&self) -> Option<&HolderSet> {
        if let Self::Several(several) = self { Some(several) } else { None }
    }

    fn sole(&self, counter: u64) -> Option<Holder<'_>> {
        let (name, term) = match self {
            Self::One { owner, term } => (Form::Packed(*owner), term),
            Self::OneWithLongName { owner, term } => (Form::Long(owner), term),
            Self::None(_) | Self::Several(_) => return None,
        };
        let (since, lease) = (term.since(), term.lease());
        Some(Holder { owner: OwnerName(name), token: counter, mode: Mode::Exclusive, since, lease })
    }

    pub(crate) fn len(&self) -> usize {
        match self {
            Self::None(_) => 0,
            Self::One { .. } | Self::OneWithLongName { .. } => 1,
            Self::Several(several) => several.len(),
        }
    }

    /// When the last lease ends or ended.
    pub(crate) fn last_end(&self) -> Instant {
        match self {
            Self::None(since) => *since,
            Self::One { term, .. } | Self::OneWithLongName { term, .. } => term.lease().ends,
            Self::Several(several) => several.last_end().unwrap_or_default(),
        }
    }

    /// Adds a holder, or replaces the holder with the same name. Raises `counter` to at least the holder's token.
    pub(crate) fn add(&mut self, holder: Holder<'_>, counter: &mut u64) {
        let before = *counter;
        *counter = before.max(holder.token);
        if matches!(self, Self::None(_)) && self.set_sole(&holder, *counter) {
            return;
        }
        let mut several = core::mem::take(self).into_set(before);
        several.insert(StoredHolder::new(holder));
        *self = Self::Several(several);
    }

    /// Stores a lock's only holder as `One` or `OneWithLongName`, or returns `false` if it fits neither.
    /// This writes in place, because returning the value would cost more than building it.
    fn set_sole(&mut self, holder: &Holder<'_>, counter: u64) -> bool {
        if holder.mode != Mode::Exclusive || holder.token != counter {
            return false;
        }
        let term = Term::new(holder.since, holder.lease);
        match holder.owner.0 {
            Form::Packed(owner) => *self = Self::One { owner, term },
            Form::Long(owner) => *self = Self::OneWithLongName { owner: owner.into(), term },
        }
        true
    }

    fn into_set(self, counter: u64) -> HolderSet {
        if let Self::Several(several) = self {
            return several;
        }
        self.sole(counter).map(StoredHolder::new).into_iter().collect()
    }

    /// If `owner` is a holder, sets its token and lease, and raises `counter` to at least that token.
    pub(crate) fn change(&mut self, owner: OwnerName<'_>, token: u64, lease: Lease, counter: &mut u64) {
        let Some(holder) = self.by_owner(owner, *counter) else { return };
        if token >= *counter && !matches!(self, Self::Several(_)) {
            let changed = Term::new(holder.since, lease);
            if let Self::One { term, .. } | Self::OneWithLongName { term, .. } = self {
                (*term, *counter) = (changed, token);
            }
            return;
        }
        let changed = StoredHolder::new(Holder { token, lease, ..holder });
        let mut several = core::mem::take(self).into_set(*counter);
        several.insert(changed);
        *self = Self::Several(several);
        *counter = token.max(*counter);
    }

    /// Removes the holder of that name. If it was the last, the lock is free since `at`.
    pub(crate) fn remove(&mut self, owner: OwnerName<'_>, at: Instant, counter: u64) {
        if let Some(holder) = self.by_owner(owner, counter) {
            self.remove_known(holder.token, at);
        }
    }

    /// The same for all holders with a token up to `max`.
    pub(crate) fn remove_up_to(&mut self, max: u64, at: Instant, counter: u64) {
        let tokens: Vec<u64> =
            self.iter(counter).map(|holder| holder.token).take_while(|token| *token <= max).collect();
        for token in tokens {
            self.remove_known(token, at);
        }
    }

    /// The same for all holders.
    pub(crate) fn clear(&mut self, at: Instant) {
        if self.len() > 0 {
            *self = Self::None(at);
        }
    }

    fn remove_known(&mut self, token: u64, at: Instant) {
        match self {
            Self::Several(several) if several.len() > 1 => several.remove(token),
            _ => *self = Self::None(at),
        }
    }

    pub(crate) fn defragment(&mut self, mover: &impl Mover) {
        match self {
            Self::None(_) | Self::One { .. } => {}
            Self::OneWithLongName { owner, .. } => mover.move_name(owner),
            Self::Several(several) => several.defragment(mover),
        }
    }

    /// Heap memory beyond the value's own size, in bytes.
    pub(crate) fn heap_bytes(&self) -> usize {
        match self {
            Self::None(_) | Self::One { .. } => 0,
            Self::OneWithLongName { owner, .. } => owner.len(),
            Self::Several(several) => several.heap_bytes(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const UUID: &[u8] = b"c56a4180-65aa-42ec-a945-5fd21dec0538";
    const LONG: &[u8] = b"a name that is longer than any that packs";
    const LONG_TOO: &[u8] = b"another name that is longer than any that packs";

    fn held(owner: &[u8], token: u64, mode: Mode) -> Holder<'_> {
        let lease = Lease { ends: Instant::from_micros(i64::MAX - 7), length_ms: 31_536_000_000 };
        Holder { owner: OwnerName::new(owner), token, mode, since: Instant::from_micros(-5), lease }
    }

    /// Adds the holders, checks that they read back unchanged, and returns the resulting counter and holders.
    fn after(holders: &[Holder<'_>], counter: u64) -> (u64, Holders) {
        let (mut counter, mut all) = (counter, Holders::default());
        holders.iter().for_each(|holder| all.add(*holder, &mut counter));
        assert!(all.iter(counter).eq(holders.iter().copied()), "{all:?}");
        assert_eq!(all.len(), holders.len());
        (counter, all)
    }

    #[test]
    fn one_holder_is_small() {
        assert_eq!(size_of::<Holders>(), 40);
        for name in [b"a".as_slice(), UUID] {
            let (counter, all) = after(&[held(name, 8, Mode::Exclusive)], 7);
            assert!(counter == 8 && all.heap_bytes() == 0 && matches!(all, Holders::One { .. }));
        }
        let (_, all) = after(&[held(LONG, 8, Mode::Exclusive)], 7);
        assert_eq!(all.heap_bytes(), LONG.len());
    }

    #[test]
    fn memory_of_several_holders_is_their_list_and_their_long_names() {
        let (counter, mut all) = after(
            &[held(b"a", 3, Mode::Shared), held(LONG, 8, Mode::Shared), held(LONG_TOO, 9, Mode::Shared)],
            2,
        );
        let capacity = |all: &Holders| {
            if let Holders::Several(HolderSet::List(list)) = all { list.capacity() } else { 0 }
        };
        let list = capacity(&all) * size_of::<StoredHolder>();
        assert_eq!(all.heap_bytes(), list + LONG.len() + LONG_TOO.len());
        for token in 10..50_u64 {
            all.add(held(&token.to_le_bytes(), token, Mode::Shared), &mut { counter });
        }
        all.remove_up_to(48, Instant::default(), 50);
        assert!(all.len() == 1 && capacity(&all) < 8, "the list gives memory back");
    }

    #[test]
    fn holders_that_are_not_small_are_kept_in_full() {
        after(&[held(UUID, 6, Mode::Exclusive)], 7);
        after(&[held(UUID, 8, Mode::Shared)], 7);
        after(
            &[held(b"a", 3, Mode::Limit(3)), held(LONG, 8, Mode::Limit(2)), held(UUID, 9, Mode::Limit(9))],
            7,
        );
    }

    #[test]
    fn a_holder_changes_its_token_and_lease() {
        let lease = Lease { ends: Instant::from_micros(99), length_ms: 3 };
        for name in [b"a".as_slice(), UUID, LONG] {
            for (token, raised) in [(8, 8), (9, 9), (5, 8)] {
                let before = held(name, 8, Mode::Exclusive);
                let (mut counter, mut all) = after(&[before], 7);
                all.change(OwnerName::new(b"another"), 100, lease, &mut counter);
                assert!(counter == 8 && all.iter(counter).eq([before]));
                all.change(OwnerName::new(name), token, lease, &mut counter);
                assert_eq!(counter, raised);
                assert!(all.iter(counter).eq([Holder { token, lease, ..before }]), "{all:?}");
                all.remove(OwnerName::new(name), Instant::from_micros(1), counter);
                assert!(all.len() == 0 && all.last_end() == Instant::from_micros(1));
            }
        }
    }
}
