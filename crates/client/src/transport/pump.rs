//! Waits for a connection's socket on one runtime. The runtime that has sent a request also reads its reply, so that a short
//! lock needs no other thread.

use std::future::poll_fn;
use std::io;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Context, Poll};

use futures_util::FutureExt as _;
use tokio::io::Interest;
use tokio::net::TcpStream;
use tokio::sync::Notify;

use crate::mutex::Mutex;

/// What a connection should do next.
pub(super) enum Chore {
    Read,
    Write,
}

#[derive(Debug, Default)]
pub(super) struct Pump {
    /// A second handle of the socket, for its events only. It is not the task's own: while a runtime is blocked, its task
    /// would keep the socket open, and the kernel would still deliver requests that were given up.
    events: Mutex<Option<TcpStream>>,
    is_closed: AtomicBool,
    bell: Notify,
}

impl Pump {
    /// Begins to listen on the current runtime, unless it was closed.
    pub(super) fn listen(&self, socket: impl FnOnce() -> Option<std::net::TcpStream>) {
        let mut events = self.events.lock();
        let socket = socket().filter(|_| !self.is_closed.load(Ordering::Relaxed));
        *events = socket.and_then(|socket| TcpStream::from_std(socket).ok());
    }

    /// Says that there are requests to write.
    pub(super) fn ring(&self) {
        self.bell.notify_one();
    }

    /// Gives up the socket, from any thread.
    pub(super) fn close(&self) {
        self.is_closed.store(true, Ordering::Relaxed);
        self.events.lock().take();
        self.ring();
    }

    /// Waits for the next chore, or returns `None` after the end. `is_full` says that the last write has left a rest.
    pub(super) async fn next(&self, is_full: bool) -> Option<Chore> {
        tokio::select! {
            biased;
            chore = poll_fn(|cx| self.poll_socket(cx, is_full)) => chore,
            () = self.bell.notified() => {
                // The runtime's other tasks add their requests first, so that one system call sends them all.
                tokio::task::yield_now().await;
                self.bell.notified().now_or_never();
                Some(Chore::Write)
            }
        }
    }

    fn poll_socket(&self, cx: &mut Context<'_>, is_full: bool) -> Poll<Option<Chore>> {
        let Some(events) = &*self.events.lock() else { return Poll::Ready(None) };
        let (ready, interest, chore) = if let Poll::Ready(ready) = events.poll_read_ready(cx) {
            (ready, Interest::READABLE, Chore::Read)
        } else if is_full && let Poll::Ready(ready) = events.poll_write_ready(cx) {
            (ready, Interest::WRITABLE, Chore::Write)
        } else {
            return Poll::Pending;
        };
        // This clears the event before the chore, so that none is missed.
        let _ = events.try_io(interest, || Err::<(), _>(io::ErrorKind::WouldBlock.into()));
        Poll::Ready(ready.ok().map(|()| chore))
    }
}
