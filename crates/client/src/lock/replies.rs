//! Awaits the few open requests of one lock.
//!
//! `FuturesUnordered` wakes its own task whenever it has polled all of its futures. With so few futures, that happens for every
//! request, and tokio then wakes a second worker thread for nothing.

use std::future::poll_fn;
use std::task::Poll;

use futures_util::future::BoxFuture;
use lockfence_quorum::{Reply, SendId};

/// Requests that have no reply yet. They are polled, and therefore sent, in the order in which they were added.
#[derive(Default)]
pub(super) struct Replies<'r>(Vec<BoxFuture<'r, (SendId, Reply)>>);

impl<'r> Replies<'r> {
    pub(super) fn push(&mut self, request: BoxFuture<'r, (SendId, Reply)>) {
        self.0.push(request);
    }

    pub(super) fn clear(&mut self) {
        self.0.clear();
    }

    /// Waits for the next reply, or forever if no request is open.
    pub(super) fn next(&mut self) -> impl Future<Output = (SendId, Reply)> {
        poll_fn(|cx| {
            for (index, request) in self.0.iter_mut().enumerate() {
                if let Poll::Ready(reply) = request.as_mut().poll(cx) {
                    drop(self.0.remove(index));
                    return Poll::Ready(reply);
                }
            }
            Poll::Pending
        })
    }
}
