//! The table that `LOCK.TOP` shows: which locks have cost the most waiting lately, and who held them.
//!
//! Only a wait or a refusal touches it. A wait is counted when it ends. Until then, its time so far is read from its queue.

mod dropped;
mod window;

use alloc::boxed::Box;
use alloc::collections::{BTreeMap, BTreeSet};
use alloc::vec::Vec;
use core::cmp::Reverse;

use self::dropped::Dropped;
pub use self::window::Counts;
use self::window::Window;
use crate::clock::Instant;
use crate::ids::NameHash;
use crate::limits;
use crate::lock::Lock;
use crate::queue::Queue;
use crate::text::{holder_name, shortened};
use crate::wait_queues::{DbKey, WaitQueues};

/// A full table keeps this many entries by each of [`MEASURES`], and drops the others.
const KEPT_PER_MEASURE: usize = limits::TOP_ENTRIES / 5;

/// The ways in which a lock can stand out: time waited, requests turned away, and the age of its hold.
const MEASURES: [fn(&Row<'_>) -> u64; 3] = [
    |row| row.counts.waited_us,
    |row| row.counts.waits + row.counts.refusals + u64::from(row.has_returned),
    |row| row.blocker.map_or(0, |blocker| blocker.held_ms),
];

/// Keeps the first rates after a start or a reset within reason.
const SHORTEST_WINDOW_MS: u64 = 1000;

/// What has happened to a request.
#[derive(Clone, Debug)]
pub enum Setback {
    /// It has joined the queue, or is still in it.
    Queued(Obstacle),
    /// It was refused.
    Refused(Obstacle),
    /// Its wait has ended.
    Waited {
        /// The whole wait, including `WAITED`.
        us: u64,
        /// Whether it timed out in the queue.
        timed_out: bool,
    },
}

/// Why a request did not get its lock.
#[derive(Clone, Debug)]
pub enum Obstacle {
    /// The lock is reserved, or the server grants none.
    NoHolder,
    /// A lease stays for its minimum hold time.
    FinishedJob,
    /// A holder is still at work.
    Holder(Blocker),
}

impl Obstacle {
    /// Of several holders, it names the first that is not a finished job, because a hung holder is the oldest.
    #[must_use]
    pub fn of(lock: &Lock, now: Instant) -> Self {
        if lock.free_since(now).is_some() {
            return Self::NoHolder;
        }
        let mut holders = lock.live(now).take(limits::TOP_HOLDERS_AHEAD);
        holders.find(|holder| !holder.owner.is_finished()).map_or(Self::FinishedJob, |holder| {
            let name = holder_name(&holder.owner.bytes());
            Self::Holder(Blocker { name, held_ms: now.since_ms(holder.since), at: now })
        })
    }
}

/// The holder that last turned a request away.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Blocker {
    /// See [`holder_name`].
    pub name: Box<[u8]>,
    /// How long it had held the lock by then.
    pub held_ms: u64,
    /// When that was.
    pub at: Instant,
}

/// One lock in a reply.
#[derive(Clone, Copy, Debug)]
pub struct Row<'a> {
    id: LockId,
    has_returned: bool,
    /// The database.
    pub db: u32,
    /// The lock's [`shortened`] name.
    pub lock: &'a [u8],
    /// The counts of the window, and the waits that have not ended yet.
    pub counts: Counts,
    /// How many wait now.
    pub waiters: usize,
    /// `None` if no holder has turned a request away, or the last one was a finished job.
    pub blocker: Option<&'a Blocker>,
}

/// A hash stands for the name, which can be very long.
type LockId = (u32, NameHash);

#[derive(Debug)]
struct Entry {
    lock: Box<[u8]>,
    window: Window,
    blocker: Option<Blocker>,
    last_event: Instant,
    /// Whether the table has dropped an earlier entry for this lock, which had at least one more event.
    has_returned: bool,
}

impl Entry {
    fn turned_away_by(&mut self, obstacle: Obstacle) {
        match obstacle {
            Obstacle::NoHolder => {}
            Obstacle::FinishedJob => self.blocker = None,
            Obstacle::Holder(blocker) => self.blocker = Some(blocker),
        }
    }
}

/// At most [`limits::TOP_ENTRIES`] locks.
#[derive(Debug, Default)]
pub struct HotLocks {
    entries: BTreeMap<LockId, Box<Entry>>,
    dropped: Dropped,
    /// When the counting began.
    since: Instant,
}

impl HotLocks {
    /// Begins to count anew. Locks that still have waiters stay, because they may have no further event.
    pub fn reset<H: Copy + Ord>(&mut self, queues: &WaitQueues<H>, now: Instant) {
        self.entries.retain(|(db, hash), _| queues.name_of(*db, *hash).is_some());
        self.entries.values_mut().for_each(|entry| entry.window = Window::default());
        self.since = now;
    }

    /// Counts a setback of a request for the lock `name`.
    pub fn record<H: Copy + Ord>(
        &mut self,
        (db, name): (u32, &[u8]),
        setback: Setback,
        queues: &WaitQueues<H>,
        now: Instant,
    ) {
        let id = (db, NameHash::of(name));
        if self.entries.len() >= limits::TOP_ENTRIES && !self.entries.contains_key(&id) {
            self.make_room(queues, now);
        }
        let entry = self.entries.entry(id).or_insert_with(|| {
            Box::new(Entry {
                lock: shortened(name),
                window: Window::default(),
                blocker: None,
                last_event: now,
                has_returned: self.dropped.contains(id.1),
            })
        });
        entry.last_event = now;
        match setback {
            Setback::Queued(obstacle) => entry.turned_away_by(obstacle),
            Setback::Refused(obstacle) => {
                entry.turned_away_by(obstacle);
                entry.window.add(Counts { refusals: 1, ..Counts::default() }, now);
            }
            Setback::Waited { us, timed_out } => {
                entry.window.add(Counts { timeouts: timed_out.into(), ..Counts::wait(us) }, now);
            }
        }
    }

    /// Drops many entries at once, so that a flood of names costs little for each.
    #[cold]
    fn make_room<H: Copy + Ord>(&mut self, queues: &WaitQueues<H>, now: Instant) {
        let rows: Vec<Row<'_>> = self.rows(queues, now).collect();
        let mut kept = BTreeSet::new();
        for measure in MEASURES {
            let mut ranks: Vec<_> = rows.iter().map(|row| (Reverse(measure(row)), row.id)).collect();
            if ranks.len() > KEPT_PER_MEASURE {
                ranks.select_nth_unstable(KEPT_PER_MEASURE);
            }
            kept.extend(ranks.into_iter().take(KEPT_PER_MEASURE).map(|(_, id)| id));
        }
        self.entries.keys().filter(|id| !kept.contains(id)).for_each(|(_, hash)| self.dropped.insert(*hash));
        self.entries.retain(|id, _| kept.contains(id));
    }

    /// The locks in the table that have waiters now.
    #[must_use]
    pub fn awaited<H: Copy + Ord>(&self, queues: &WaitQueues<H>) -> Vec<DbKey> {
        let key = |&(db, hash): &LockId| Some(DbKey { db, name: queues.name_of(db, hash)?.clone() });
        self.entries.keys().filter_map(key).collect()
    }

    /// All locks, by time waited, then by refusals, then by their latest event.
    #[must_use]
    pub fn ranked<H: Copy + Ord>(&self, queues: &WaitQueues<H>, now: Instant) -> Vec<Row<'_>> {
        let mut rows: Vec<Row<'_>> = self.rows(queues, now).collect();
        rows.sort_by_cached_key(|row| {
            let last_event = self.entries.get(&row.id).map(|entry| entry.last_event);
            Reverse((row.counts.waited_us / 1000, row.counts.refusals, last_event))
        });
        rows
    }

    fn rows<H: Copy + Ord>(&self, queues: &WaitQueues<H>, now: Instant) -> impl Iterator<Item = Row<'_>> {
        self.entries.iter().filter_map(move |(&id @ (db, hash), entry)| {
            let queue = queues.name_of(db, hash).and_then(|name| queues.queue(db, name));
            if queue.is_none() && now.since_ms(entry.last_event) > limits::TOP_KEPT_MS {
                return None;
            }
            let waiting = queue.into_iter().flat_map(Queue::iter);
            let waits = waiting.map(|waiter| Counts::wait(waiter.whole_wait_us(now)));
            Some(Row {
                id,
                has_returned: entry.has_returned,
                db,
                lock: &entry.lock,
                counts: waits.fold(entry.window.total(now), Counts::plus),
                waiters: queue.map_or(0, Queue::len),
                blocker: entry.blocker.as_ref(),
            })
        })
    }

    /// The time that the counts cover.
    #[must_use]
    pub fn window_ms(&self, now: Instant) -> u64 {
        now.since_ms(Window::begins(now).max(self.since)).max(SHORTEST_WINDOW_MS)
    }
}
