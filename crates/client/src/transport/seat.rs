//! The connection of a request that waits in a lock's queue. A release on any other connection can overtake that request.

use std::mem;
use std::sync::{Arc, Weak};

use tokio::sync::OwnedSemaphorePermit;

use super::connection::Connection;
use super::request::{Limit, Request};
use crate::mutex::Mutex;

/// One of a server's limited connections for waiters.
pub(crate) struct Seat {
    connection: Arc<Connection>,
    _permit: OwnedSemaphorePermit,
}

impl Seat {
    /// The waiting request keeps the result for as long as it is open.
    pub(super) fn occupy(
        connection: &Arc<Connection>,
        permit: OwnedSemaphorePermit,
        finder: Option<&SeatFinder>,
    ) -> Arc<Self> {
        let seat = Arc::new(Self { connection: connection.clone(), _permit: permit });
        if let Some(finder) = finder {
            *finder.0.lock() = Arc::downgrade(&seat);
        }
        seat
    }

    /// Sends `request` behind the waiting request, and keeps the connection open until its answer or its timeout.
    pub(crate) async fn send_last(self: Arc<Self>, request: Request) {
        self.connection.send(&request, Limit::strict(request.patience()), false).await;
    }
}

/// Finds the seat of one lock's waiting request, from when that is sent until it is answered or dropped.
#[derive(Debug, Default)]
pub(crate) struct SeatFinder(Mutex<Weak<Seat>>);

impl SeatFinder {
    /// Returns each seat only once.
    pub(crate) fn take(&self) -> Option<Arc<Seat>> {
        mem::take(&mut *self.0.lock()).upgrade()
    }
}
