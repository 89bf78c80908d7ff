//! A client's waiters for each lock, first come, first served. Only the first of them waits at a server.

use std::cmp::Reverse;
use std::collections::{BTreeMap, HashMap};

use lockfence_core::clock::Instant;
use tokio::sync::oneshot;

use crate::clock;
use crate::mutex::Mutex;
use crate::quorum::WaitLimit;

/// The waiters behind the first, by the number of their arrival.
#[derive(Debug, Default)]
struct Queue {
    arrivals: u64,
    /// When the first waiter got its turn, unless it had it from the start.
    turn_began: Option<Instant>,
    /// Whether the previous first waiter left without the lock.
    missed_last_turn: bool,
    behind: BTreeMap<u64, (WaitLimit, oneshot::Sender<()>)>,
}

/// The queues of the locks that have waiters.
#[derive(Debug, Default)]
pub(super) struct LocalQueues(Mutex<HashMap<Vec<u8>, Queue>>);

/// A waiter, until it is dropped.
pub(super) struct Waiter<'q> {
    queues: &'q LocalQueues,
    lock: &'q [u8],
    limit: WaitLimit,
    arrival: u64,
    joined_at: Instant,
    /// Set this when it has got the lock.
    pub(super) is_served: bool,
}

impl LocalQueues {
    /// The channel closes when the waiter is the first.
    pub(super) fn join<'q>(
        &'q self,
        lock: &'q [u8],
        limit: WaitLimit,
    ) -> (Waiter<'q>, oneshot::Receiver<()>) {
        let (mut queues, (tell, turn)) = (self.0.lock(), oneshot::channel());
        let queue = queues.entry(lock.to_vec()).or_default();
        if queue.arrivals > 0 {
            queue.behind.insert(queue.arrivals, (limit, tell));
        }
        let waiter = Waiter {
            queues: self,
            lock,
            limit,
            arrival: queue.arrivals,
            joined_at: clock::mono(),
            is_served: false,
        };
        queue.arrivals += 1;
        (waiter, turn)
    }

    /// How many locks have waiters.
    pub(super) fn count(&self) -> usize {
        self.0.lock().len()
    }
}

impl Drop for Waiter<'_> {
    fn drop(&mut self) {
        let (mut queues, now) = (self.queues.0.lock(), clock::mono());
        let Some(Queue { behind, turn_began, missed_last_turn, .. }) = queues.get_mut(self.lock) else {
            return;
        };
        if behind.remove(&self.arrival).is_some() {
            return;
        }
        // A caller may time out by dropping its future, so its deadline is unknown. Assume a backlog if two waiters in a row left
        // without the lock, and this one spent most of its wait in the local queue.
        let began = turn_began.replace(now).unwrap_or(self.joined_at);
        let was_mostly_in_line = now.since_us(began) < began.since_us(self.joined_at);
        let gave_up_in_backlog = !self.is_served && *missed_last_turn && was_mostly_in_line;
        *missed_last_turn = !self.is_served;
        // The next waiter starts at the back of the server's queue. In a backlog the oldest would time out there too, so choose
        // the one with the most time left.
        let next = match self.limit.left_us(now) {
            0 => behind.iter().min_by_key(|(_, (limit, _))| Reverse(limit.left_us(now))),
            // Of several with the same time left, this is the newest.
            _ if gave_up_in_backlog => behind.iter().max_by_key(|(_, (limit, _))| limit.left_us(now)),
            _ => behind.first_key_value(),
        };
        match next.map(|(arrival, _)| *arrival) {
            Some(arrival) => drop(behind.remove(&arrival)),
            None => drop(queues.remove(self.lock)),
        }
    }
}
