//! The names that one `LOCK.LIST` looks at, and its cursor.
//!
//! There is no index of held locks, because it would cost memory and time for each of them. A listing goes through the names
//! that the server keeps anyway: those of the queues, and then those of the [idle schedule](crate::idle_schedule).

use alloc::collections::BTreeSet;
use alloc::vec::Vec;

use crate::clock::Instant;
use crate::idle_schedule::{IdleSchedule, Lane, Position};
use crate::ids::NameHash;
use crate::lock::Lock;
use crate::request::List;
use crate::summary::Summary;
use crate::wait_queues::WaitQueues;
use crate::{limits, pattern};

/// Where a listing continues. The variants are its parts, in order.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Cursor {
    Queued(NameHash),
    Long(NameHash),
    Recent(Position),
    Lasting(Position),
}

/// The bits above these say in which part a cursor is.
const PLACE_BITS: u32 = NameHash::BITS;
const _: () = assert!(Position::BITS <= PLACE_BITS);

impl Cursor {
    /// Any number is a cursor, as it is for `SCAN`.
    const fn from_number(number: u64) -> Self {
        let place = number % (1 << PLACE_BITS);
        match number >> PLACE_BITS {
            0 => Self::Queued(NameHash(place)),
            1 => Self::Long(NameHash(place)),
            2 => Self::Recent(Position::from_number(place)),
            _ => Self::Lasting(Position::from_number(place)),
        }
    }

    const fn number(self) -> u64 {
        match self {
            Self::Queued(hash) => hash.0,
            Self::Long(hash) => 1 << PLACE_BITS | hash.0,
            Self::Recent(position) => 2 << PLACE_BITS | position.number(),
            Self::Lasting(position) => 3 << PLACE_BITS | position.number(),
        }
    }
}

/// A name that may be that of a held or awaited lock.
#[derive(Debug)]
pub struct Candidate {
    /// The key's name.
    pub name: Vec<u8>,
    cursor: Cursor,
}

impl Candidate {
    /// What to list for the lock of this name. `None` if it is not in use, or if the idle schedule will give its name again.
    #[must_use]
    pub fn entry(&self, lock: &Lock, waiters: usize, now: Instant) -> Option<Summary> {
        let comes_again = matches!(self.cursor, Cursor::Queued(_)) && lock.scheduled.is_set();
        let is_in_use = waiters > 0 || lock.free_since(now).is_none();
        (is_in_use && !comes_again).then(|| Summary::of(lock, waiters, now))
    }
}

/// The candidates of one call. They are copies, because looking up a key can change the queues and the schedule.
#[derive(Debug)]
pub struct Page {
    start: Cursor,
    count: usize,
    candidates: Vec<Candidate>,
    next: Option<Cursor>,
}

impl Page {
    /// Collects the next names that match the request's pattern, with a bounded amount of work.
    #[must_use]
    pub fn new<H: Copy + Ord>(
        request: &List<'_>,
        db: u32,
        queues: &WaitQueues<H>,
        schedule: &IdleSchedule,
        now: Instant,
    ) -> Self {
        let start = Cursor::from_number(request.cursor);
        let mut page = Self { start, count: request.count, candidates: Vec::new(), next: None };
        let steps_per_byte = request.pattern.map_or(0, <[u8]>::len) + 1;
        let mut steps = 0_usize;
        for (seen, (cursor, name)) in names(start, db, queues, schedule, now).enumerate() {
            if (seen >= limits::LIST_NAMES || steps >= limits::LIST_STEPS) && cursor != start {
                page.next = Some(cursor);
                break;
            }
            steps = steps.saturating_add(name.len().saturating_mul(steps_per_byte));
            if request.pattern.is_none_or(|wanted| pattern::matches(wanted, &name)) {
                page.candidates.push(Candidate { name, cursor });
            }
        }
        page
    }

    /// Returns the next cursor, and the entries that `look_up` has found, each with its lock's name. No name comes twice.
    pub fn entries<T>(&self, mut look_up: impl FnMut(&Candidate) -> Option<T>) -> (u64, Vec<(&[u8], T)>) {
        let (mut entries, mut listed) = (Vec::new(), BTreeSet::new());
        for candidate in &self.candidates {
            let name = candidate.name.as_slice();
            if listed.contains(name) {
                continue;
            }
            // This comes first, or the cursor would reveal that a lock which the caller may not see matches its pattern.
            let Some(entry) = look_up(candidate) else { continue };
            // Names with one hash share a cursor. Returning the one that the call was given would never end the listing.
            if entries.len() >= self.count && candidate.cursor != self.start {
                return (candidate.cursor.number(), entries);
            }
            listed.insert(name);
            entries.push((name, entry));
        }
        (self.next.map_or(0, Cursor::number), entries)
    }
}

/// All names from `start` on, each with the cursor that leads to it.
fn names<'a, H: Copy + Ord>(
    start: Cursor,
    db: u32,
    queues: &'a WaitQueues<H>,
    schedule: &'a IdleSchedule,
    now: Instant,
) -> impl Iterator<Item = (Cursor, Vec<u8>)> + 'a {
    // `None` for a part that is complete. A walk of the schedule begins without a position.
    let (queued_from, long_from, recent_from, lasting_from) = match start {
        Cursor::Queued(hash) => (Some(hash), Some(NameHash::FIRST), Some(None), None),
        Cursor::Long(hash) => (None, Some(hash), Some(None), None),
        Cursor::Recent(position) => (None, None, Some(Some(position)), None),
        Cursor::Lasting(position) => (None, None, None, Some(position)),
    };
    let queued = queued_from.into_iter().flat_map(move |from| queues.names_from(db, from));
    let long = long_from.into_iter().flat_map(move |from| schedule.long_names_from(db, from));
    let recent =
        recent_from.into_iter().flat_map(move |from| schedule.names_from(db, Lane::Recent, from, now));
    let lasting = schedule.names_from(db, Lane::Lasting, lasting_from, now);
    queued
        .map(|(hash, name)| (Cursor::Queued(hash), name.to_vec()))
        .chain(long.map(|(hash, name)| (Cursor::Long(hash), name.to_vec())))
        .chain(recent.map(|(position, name)| (Cursor::Recent(position), name)))
        .chain(lasting.map(|(position, name)| (Cursor::Lasting(position), name)))
}
