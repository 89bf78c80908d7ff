//! Idle connections that blocking requests can reuse. They are closed after a period without use.

use std::sync::{Arc, Weak};
use std::time::Duration;

use tokio::runtime::{self, Handle};
use tokio::task::JoinHandle;
use tokio::time::{Instant, sleep_until};

use super::connect::Connection;
use crate::mutex::Mutex;

/// How long an idle connection is used again: servers and routers may close it.
const IDLE_FOR: Duration = Duration::from_secs(60);
/// A connection that was used this recently is not checked.
pub(super) const SURELY_OPEN: Duration = Duration::from_millis(10);

/// A connection tagged with its pool's epoch. The pool discards all of its connections by incrementing the epoch.
pub(super) struct Epoch<T> {
    pub(super) epoch: u64,
    pub(super) runtime: runtime::Id,
    pub(super) connection: T,
    pub(super) used_at: Instant,
}

impl<T> Epoch<T> {
    pub(super) fn new(epoch: u64, connection: T) -> Self {
        Self { epoch, runtime: Handle::current().id(), connection, used_at: Instant::now() }
    }

    pub(super) fn is_recent(&self, epoch: u64) -> bool {
        self.epoch == epoch && self.used_at.elapsed() < IDLE_FOR
    }
}

/// The idle connections to one server.
#[derive(Clone, Default)]
pub(super) struct Idle(Arc<Mutex<State>>);

#[derive(Default)]
struct State {
    /// The oldest is the first.
    connections: Vec<Epoch<Connection>>,
    /// The tasks that close expired connections: one per runtime, since any runtime may stop.
    closers: Vec<(runtime::Id, JoinHandle<()>)>,
}

impl Idle {
    pub(super) fn put(&self, connection: Epoch<Connection>) {
        let (mut state, runtime) = (self.0.lock(), connection.runtime);
        let expires = connection.used_at + IDLE_FOR;
        state.connections.push(connection);
        if !state.closers.iter().any(|(other, _)| *other == runtime) {
            state.closers.retain(|(_, closer)| !closer.is_finished());
            state.closers.push((runtime, tokio::spawn(close_in_time(Arc::downgrade(&self.0), expires))));
        }
    }

    /// The open connection of this runtime that was used last.
    pub(super) fn take(&self, epoch: u64) -> Option<Connection> {
        let (idle, runtime) = (&mut self.0.lock().connections, Handle::current().id());
        idle.retain(|idle| idle.is_recent(epoch));
        while let Some(last) = idle.iter().rposition(|idle| idle.runtime == runtime) {
            let mut idle = idle.remove(last);
            if idle.used_at.elapsed() < SURELY_OPEN || idle.connection.is_open() {
                return Some(idle.connection);
            }
        }
        None
    }

    pub(super) fn close_one_if_more_than(&self, count: usize) {
        let idle = &mut self.0.lock().connections;
        if idle.len() > count {
            idle.remove(0);
        }
    }
}

impl State {
    /// Closes expired connections, and returns the next expiry. If none is left, it unregisters this runtime's closer task.
    fn close_expired(&mut self) -> Option<Instant> {
        self.connections.retain(|idle| idle.used_at.elapsed() < IDLE_FOR);
        if self.connections.is_empty() {
            self.closers.retain(|(runtime, _)| *runtime != Handle::current().id());
        }
        Some(self.connections.first()?.used_at + IDLE_FOR)
    }
}

impl Drop for State {
    fn drop(&mut self) {
        self.closers.iter().for_each(|(_, closer)| closer.abort());
    }
}

/// Closes connections as they expire. Exits when none is left, so that an idle client has no timer running.
async fn close_in_time(state: Weak<Mutex<State>>, first: Instant) {
    let mut next = Some(first);
    while let Some(at) = next {
        sleep_until(at).await;
        next = state.upgrade().and_then(|state| state.lock().close_expired());
    }
}

#[cfg(test)]
mod tests {
    use lockfence_testkit::{Server, ServerKind, wait_until};
    use redis::IntoConnectionInfo as _;

    use super::*;
    use crate::transport::connect::Endpoint;

    #[tokio::test(flavor = "multi_thread", worker_threads = 1)]
    async fn connections_close_without_a_further_request_and_leave_no_task() {
        let (server, idle) = (Server::start(ServerKind::System), Idle::default());
        let endpoint = Endpoint::from(server.url().into_connection_info().unwrap());
        for _ in 0..2 {
            for left in [100, 200].map(Duration::from_millis) {
                let found = endpoint.find(IDLE_FOR, IDLE_FOR).await.unwrap();
                let connection = Epoch::new(0, endpoint.open(&found, IDLE_FOR).await.unwrap());
                idle.put(Epoch { used_at: Instant::now() + left - IDLE_FOR, ..connection });
            }
            let clients = || server.info("clients")["connected_clients"].clone();
            wait_until("only this connection", IDLE_FOR / 2, clients, |count| count == "1");
            let tasks = || Handle::current().metrics().num_alive_tasks();
            wait_until("no task", IDLE_FOR / 2, tasks, |count| *count == 0);
        }
    }
}
