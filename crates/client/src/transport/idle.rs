//! Idle connections that blocking requests can reuse. They are closed after a period without use.

use std::sync::{Arc, Weak};
use std::task::Wake;
use std::time::{Duration, Instant};
use std::{iter, mem};

use super::connection::Connection;
use crate::driver::{Alarm, Keeper, deadline};
use crate::mutex::Mutex;

/// How long an idle connection is used again: servers and routers may close it.
const IDLE_FOR: Duration = Duration::from_secs(60);

/// The idle connections to one server.
#[derive(Default)]
pub(super) struct Idle(Arc<Mutex<State>>);

#[derive(Default)]
struct State {
    /// Each with the time at which it closes. The oldest is the first.
    connections: Vec<(Instant, Arc<Connection>)>,
    alarm: Option<Alarm>,
}

impl Idle {
    pub(super) fn put(&self, connection: Arc<Connection>) {
        self.keep(connection, deadline(IDLE_FOR));
    }

    fn keep(&self, connection: Arc<Connection>, until: Instant) {
        let mut state = self.0.lock();
        state.connections.push((until, connection));
        let closer = || Arc::new(Closer(Arc::downgrade(&self.0))).into();
        state.alarm.get_or_insert_with(|| Keeper::current().alarm(until, closer()));
    }

    /// The open connection that was used last.
    pub(super) fn take(&self) -> Option<Arc<Connection>> {
        iter::from_fn(|| self.0.lock().connections.pop()).map(|(_, idle)| idle).find(|idle| idle.is_open())
    }

    pub(super) fn clear(&self) {
        let _closed = mem::take(&mut *self.0.lock());
    }
}

struct Closer(Weak<Mutex<State>>);

impl Wake for Closer {
    fn wake(self: Arc<Self>) {
        let Some(state) = self.0.upgrade() else { return };
        let (mut state, now) = (state.lock(), Instant::now());
        state.connections.retain(|(until, _)| now < *until);
        state.alarm =
            state.connections.first().map(|(until, _)| Keeper::current().alarm(*until, self.into()));
    }
}

#[cfg(test)]
mod tests {
    use lockfence_testkit::{Server, ServerKind, wait_until};
    use redis::IntoConnectionInfo as _;

    use super::*;
    use crate::transport::connect::Endpoint;

    #[tokio::test]
    async fn connections_close_without_a_further_request_and_leave_no_alarm() {
        let (server, idle) = (Server::start(ServerKind::System), Idle::default());
        let endpoint = Endpoint::from(server.url().into_connection_info().unwrap());
        for _ in 0..2 {
            for left in [100, 200].map(Duration::from_millis) {
                let found = endpoint.find(IDLE_FOR, IDLE_FOR).await.unwrap();
                idle.keep(endpoint.open(&found, IDLE_FOR).await.unwrap(), deadline(left));
            }
            let clients = || server.info("clients")["connected_clients"].clone();
            wait_until("only this connection", IDLE_FOR / 2, clients, |count| count == "1");
            assert!(idle.0.lock().alarm.is_none());
        }
    }
}
