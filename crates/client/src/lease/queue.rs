//! A client's waiters for each lock, first come, first served. Only the first of them waits at a server.
//!
//! A reader's grant invites the next readers to ask without waiting, and a semaphore's grant invites as many waiters as it
//! reports free slots. They keep their positions meanwhile.
//!
//! The server may refuse one of them and grant a later one, so an invited waiter keeps its grant only once it is the first.
//! Otherwise an earlier waiter could end up waiting for a later one, behind a writer or for a slot, and an application that uses
//! their results in order would deadlock.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::sync::Arc;

use lockfence_core::clock::Instant;
use lockfence_core::ids::Mode;
use lockfence_quorum::WaitLimit;
use tokio::sync::oneshot;

use crate::clock;
use crate::driver::process_id;
use crate::mutex::Mutex;

/// A grant looks at no more waiters than this, so that it costs the same in a queue of any length. The queues share it,
/// because renewals would wait behind a larger burst.
const INVITED_MAX: usize = 256;
/// How many refused waiters a grant invites again. This bounds the refusals, and still doubles the grants in each round trip.
const INVITED_AGAIN_MAX: usize = 2;

/// Closes when the waiter is the first. Before that, a message invites it, or tells it to give back its grant.
pub(super) type Turn = oneshot::Receiver<()>;

/// A waiter behind the first.
#[derive(Debug)]
struct Position {
    limit: WaitLimit,
    mode: Mode,
    /// `None` while the waiter acts on a message.
    tell: Option<oneshot::Sender<()>>,
    was_refused: bool,
    /// Whether it was invited, and neither it nor an earlier waiter has been refused since. Such waiters are always at the front.
    has_offer: bool,
}

impl Position {
    fn notify(&mut self) {
        if let Some(tell) = self.tell.take() {
            // A waiter that is about to leave no longer listens.
            let _ = tell.send(());
        }
    }
}

/// The waiters behind the first, by the number of their arrival.
#[derive(Debug, Default)]
struct Queue {
    /// A forked child must not wait behind its parent's waiters, who never leave its copy.
    process: u32,
    arrivals: u64,
    /// When the first waiter got its turn, unless it had it from the start.
    turn_began: Option<Instant>,
    /// Whether the previous first waiter left without the lock.
    missed_last_turn: bool,
    behind: BTreeMap<u64, Position>,
    /// The deadline and arrival of each.
    backlog: BTreeSet<(Instant, u64)>,
}

/// The end of a wait, by which waits can be sorted.
fn deadline(limit: WaitLimit) -> Instant {
    limit.ends_at().unwrap_or(Instant::from_micros(i64::MAX))
}

impl Queue {
    /// Takes a waiter out of those behind the first, and returns whether it was among them.
    fn remove(&mut self, arrival: u64) -> bool {
        let Some(position) = self.behind.remove(&arrival) else { return false };
        self.backlog.remove(&(deadline(position.limit), arrival));
        true
    }

    /// Invites up to `most` readers in their order, after a reader's grant. Nobody passes a waiter of another mode.
    fn invite(&mut self, most: usize) {
        let next = self.behind.values_mut().take(most).skip_while(|position| position.has_offer);
        let mut invited_again = 0;
        for position in next.take_while(|position| position.mode == Mode::Shared && position.tell.is_some()) {
            invited_again += usize::from(position.was_refused);
            if invited_again > INVITED_AGAIN_MAX {
                break;
            }
            position.has_offer = true;
            position.notify();
        }
    }

    /// Invites up to `free_slots` of a semaphore's waiters, starting with the one whose turn is next.
    fn offer_slots(&mut self, mode: Mode, free_slots: usize) {
        let is_idle =
            |position: &&Position| position.mode == mode && position.tell.is_some() && !position.has_offer;
        let count = self.behind.values().take(free_slots).take_while(is_idle).count();
        // A single waiter gains nothing, and would need a second request if it were refused.
        if count < 2 {
            return;
        }
        for position in self.behind.values_mut().take(count) {
            position.has_offer = true;
            position.notify();
        }
    }

    /// Withdraws the offers of a refused waiter and of all later ones.
    fn withdraw_offers(&mut self, refused: u64) {
        let offered = self.behind.range_mut(refused..).map(|(_, position)| position);
        for position in offered.take_while(|position| position.has_offer) {
            position.has_offer = false;
            position.notify();
        }
    }
}

/// The queues of the locks that have waiters.
#[derive(Debug, Default)]
pub(crate) struct LocalQueues(Mutex<HashMap<Arc<[u8]>, Queue>>);

/// A waiter, until it is dropped.
pub(super) struct Waiter<'q> {
    queues: &'q LocalQueues,
    lock: Arc<[u8]>,
    limit: WaitLimit,
    mode: Mode,
    arrival: u64,
    pub(super) joined_at: Instant,
    is_served: bool,
    /// The semaphore's free slots after its grant.
    free_slots: usize,
}

impl LocalQueues {
    /// There is no turn to wait for if the waiter is the first.
    pub(super) fn join(&self, lock: &Arc<[u8]>, limit: WaitLimit, mode: Mode) -> (Waiter<'_>, Option<Turn>) {
        let mut queues = self.0.lock();
        let queue = queues.entry(lock.clone()).or_default();
        if queue.process != process_id() {
            *queue = Queue { process: process_id(), ..Queue::default() };
        }
        let turn = (queue.arrivals > 0).then(|| {
            let (tell, turn) = oneshot::channel();
            let position = Position { limit, mode, tell: Some(tell), was_refused: false, has_offer: false };
            queue.behind.insert(queue.arrivals, position);
            queue.backlog.insert((deadline(limit), queue.arrivals));
            turn
        });
        let waiter = Waiter {
            queues: self,
            lock: lock.clone(),
            limit,
            mode,
            arrival: queue.arrivals,
            joined_at: clock::mono(),
            is_served: false,
            free_slots: 0,
        };
        queue.arrivals += 1;
        (waiter, turn)
    }

    pub(crate) fn has_waiters(&self, lock: &[u8]) -> bool {
        self.0.lock().contains_key(lock)
    }

    /// How many locks have waiters.
    pub(super) fn count(&self) -> usize {
        self.0.lock().len()
    }
}

impl Waiter<'_> {
    /// Notes that the waiter leaves with the lock, and how many of a semaphore's slots are still free.
    pub(super) const fn serve(&mut self, free_slots: usize) {
        (self.is_served, self.free_slots) = (true, free_slots);
    }

    /// Follows an invitation that brought a grant. The waiter may keep the grant if the turn closes without a message.
    pub(super) fn granted(&self) -> Turn {
        let (mut queues, (tell, turn)) = (self.queues.0.lock(), oneshot::channel());
        if let Some(position) =
            queues.get_mut(&self.lock).and_then(|queue| queue.behind.get_mut(&self.arrival))
        {
            position.tell = Some(tell);
            if !position.has_offer {
                position.notify();
            }
        }
        turn
    }

    /// Resumes the wait after an invitation that brought no grant, or one that was given back.
    pub(super) fn refused(&self) -> Turn {
        let (mut queues, (tell, turn)) = (self.queues.0.lock(), oneshot::channel());
        let Some(queue) = queues.get_mut(&self.lock) else { return turn };
        queue.withdraw_offers(self.arrival);
        if let Some(position) = queue.behind.get_mut(&self.arrival) {
            (position.tell, position.was_refused) = (Some(tell), true);
        }
        turn
    }

    /// Makes another waiter the first, and returns whether there is one.
    fn pass_turn(&self, queue: &mut Queue) -> bool {
        let (Queue { behind, backlog, turn_began, missed_last_turn, .. }, now) = (&mut *queue, clock::mono());
        // A caller may time out by dropping its future, so its deadline is unknown. Assume a backlog if two waiters in a row left
        // without the lock, and this one spent most of its wait in the local queue.
        let began = turn_began.replace(now).unwrap_or(self.joined_at);
        let was_mostly_in_line = now.since_us(began) < began.since_us(self.joined_at);
        let gave_up_in_backlog = !self.is_served && *missed_last_turn && was_mostly_in_line;
        *missed_last_turn = !self.is_served;
        // The next waiter starts at the back of the server's queue. In a backlog the oldest would time out there too, so choose
        // the one with the most time left.
        let preferred = match self.limit.left_us(now) {
            // A waiter with an offer may already have a grant, and only waits for this turn.
            _ if behind.values().next().is_some_and(|position| position.has_offer) => None,
            // Of several with the same time left, this is the oldest.
            0 => backlog.last().and_then(|(latest, _)| backlog.range((*latest, 0)..).next()),
            // Here it is the newest.
            _ if gave_up_in_backlog => backlog.last(),
            _ => None,
        };
        let next = preferred.map(|(_, arrival)| arrival).or_else(|| behind.keys().next()).copied();
        next.is_some_and(|arrival| queue.remove(arrival))
    }
}

impl Drop for Waiter<'_> {
    fn drop(&mut self) {
        let mut queues = self.queues.0.lock();
        let most_invited = INVITED_MAX.div_ceil(queues.len().max(1));
        let Some(queue) = queues.get_mut(&self.lock) else { return };
        let was_first = !queue.remove(self.arrival);
        queue.offer_slots(self.mode, self.free_slots.min(most_invited));
        // This also invites the reader whose turn is next, which would otherwise queue behind a writer that the others pass.
        if self.is_served && self.mode == Mode::Shared {
            queue.invite(most_invited);
        }
        if was_first && !self.pass_turn(queue) {
            queues.remove(&self.lock);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_queues_share_one_limit_on_invitations() {
        for (mode, free_slots) in [(Mode::Shared, 0), (Mode::Limit(1_000), 999)] {
            let queues = LocalQueues::default();
            let join = |lock: &[u8]| queues.join(&lock.into(), WaitLimit::Forever, mode);
            let (_other, (mut first, _)) = (join(b"other"), join(b"lock"));
            let mut behind: Vec<_> = (0..2 * INVITED_MAX).map(|_| join(b"lock")).collect();
            first.serve(free_slots);
            drop(first);
            let invited = behind.iter_mut().filter_map(|(_, turn)| turn.as_mut()?.try_recv().ok()).count();
            assert_eq!(invited, INVITED_MAX / 2, "{mode:?}");
        }
    }

    #[test]
    fn the_next_reader_is_invited_however_many_locks_have_waiters() {
        let queues = LocalQueues::default();
        let join = |lock: &[u8]| queues.join(&lock.into(), WaitLimit::Forever, Mode::Shared);
        let _others: Vec<_> = (0..INVITED_MAX).map(|lock| join(&lock.to_be_bytes())).collect();
        let ((mut first, _), (_next, turn)) = (join(b"lock"), join(b"lock"));
        first.serve(0);
        drop(first);
        assert_eq!(turn.unwrap().try_recv(), Ok(()));
    }
}
