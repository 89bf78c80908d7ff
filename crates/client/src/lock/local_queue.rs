//! A client's waiters for each lock, first come, first served. Only the first of them waits at a server.

use std::collections::HashMap;
use std::sync::{Arc, Mutex, MutexGuard};

use tokio::sync::{Semaphore, SemaphorePermit};

use crate::mutex;

#[derive(Debug)]
struct Queue {
    turn: Arc<Semaphore>,
    waiters: usize,
}

/// The queues of the locks that have waiters.
#[derive(Debug, Default)]
pub(super) struct LocalQueues(Mutex<HashMap<Vec<u8>, Queue>>);

/// A waiter. The last one that is dropped removes the queue.
pub(super) struct Waiter<'q> {
    queues: &'q LocalQueues,
    lock: &'q [u8],
    turn: Arc<Semaphore>,
}

impl LocalQueues {
    pub(super) fn join<'q>(&'q self, lock: &'q [u8]) -> Waiter<'q> {
        let mut queues = self.all();
        let queue = queues
            .entry(lock.to_vec())
            .or_insert_with(|| Queue { turn: Arc::new(Semaphore::new(1)), waiters: 0 });
        queue.waiters += 1;
        Waiter { queues: self, lock, turn: queue.turn.clone() }
    }

    /// How many locks have waiters.
    pub(super) fn count(&self) -> usize {
        self.all().len()
    }

    fn all(&self) -> MutexGuard<'_, HashMap<Vec<u8>, Queue>> {
        mutex::lock(&self.0)
    }
}

impl Waiter<'_> {
    /// Waits until this waiter is the first. It stays so until the result is dropped.
    pub(super) async fn turn(&self) -> Option<SemaphorePermit<'_>> {
        self.turn.acquire().await.ok()
    }
}

impl Drop for Waiter<'_> {
    fn drop(&mut self) {
        let mut queues = self.queues.all();
        match queues.get_mut(self.lock) {
            Some(queue) if queue.waiters > 1 => queue.waiters -= 1,
            _ => drop(queues.remove(self.lock)),
        }
    }
}
