//! Tasks that run on the thread that wakes them.

use std::future::poll_fn;
use std::mem;
use std::panic::{self, AssertUnwindSafe};
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, Wake, Waker};

use futures_util::future::BoxFuture;
use tokio::sync::oneshot;
use tokio::task::unconstrained;

use super::keeper::Keeper;
use super::turn::{Job, Turn};
use crate::mutex::Mutex;

struct Task {
    /// `None` after the end.
    future: Mutex<Option<BoxFuture<'static, ()>>>,
    keeper: &'static Keeper,
}

impl Task {
    fn poll(self: Arc<Self>) {
        let (waker, mut slot) = (Waker::from(self.clone()), self.future.lock());
        let Some(future) = &mut *slot else { return };
        // tokio's budget for the task that lends its thread must not put off a request, or hide a reply.
        let mut future = unconstrained(future);
        // A panic must not end the thread that renews all other locks.
        let poll = AssertUnwindSafe(|| Pin::new(&mut future).poll(&mut Context::from_waker(&waker)));
        if !matches!(panic::catch_unwind(poll), Ok(Poll::Pending)) {
            *slot = None;
        }
    }
}

impl Job for Task {
    fn run(self: Arc<Self>) {
        if !self.keeper.is_inherited() {
            self.poll();
        }
    }
}

impl Wake for Task {
    fn wake(self: Arc<Self>) {
        if !Turn::add(self.clone()) && !self.keeper.is_inherited() {
            self.keeper.wake_soon(self.into());
        }
    }
}

/// Starts a task. It runs up to its first wait before this returns, so its first request precedes the caller's next one.
pub(crate) fn spawn(future: impl Future<Output = ()> + Send + 'static) {
    let future: BoxFuture<'static, ()> = Box::pin(future);
    let _turn = Turn::begin();
    Arc::new(Task { future: Mutex::new(Some(future)), keeper: Keeper::current() }).poll();
}

/// Lets the other tasks of this turn run first.
pub(crate) fn yield_now() -> impl Future<Output = ()> {
    let mut has_yielded = false;
    poll_fn(move |cx| {
        if mem::replace(&mut has_yielded, true) {
            return Poll::Ready(());
        }
        cx.waker().wake_by_ref();
        Poll::Pending
    })
}

/// A task's result, or `None` if the task has ended without one. If this is dropped, the task learns of it at once.
#[derive(Debug)]
pub(crate) struct Promise<T>(oneshot::Receiver<T>);

impl<T> Promise<T> {
    pub(crate) fn new() -> (oneshot::Sender<T>, Self) {
        let (tell, result) = oneshot::channel();
        (tell, Self(result))
    }
}

impl<T> Future for Promise<T> {
    type Output = Option<T>;

    fn poll(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<T>> {
        Pin::new(&mut self.0).poll(cx).map(Result::ok)
    }
}

impl<T> Drop for Promise<T> {
    fn drop(&mut self) {
        let _turn = Turn::begin();
        self.0.close();
    }
}

/// Returns a future that carries out `work` until the promise of its result is dropped.
pub(crate) fn promise<T>(work: impl Future<Output = T>) -> (impl Future<Output = ()>, Promise<T>) {
    let (mut tell, result) = Promise::new();
    let task = async move {
        tokio::select! {
            biased;
            () = tell.closed() => {}
            result = work => drop(tell.send(result)),
        }
    };
    (task, result)
}

/// Carries out `work` in a task, which goes on if the caller is not polled, and ends if the caller is dropped.
pub(crate) fn call<T: Send + 'static>(work: impl Future<Output = T> + Send + 'static) -> Promise<T> {
    let (task, result) = promise(work);
    spawn(task);
    result
}

#[cfg(test)]
mod tests {
    use std::sync::mpsc;
    use std::thread;

    use super::*;

    /// Starts a task that tells on which thread it was woken.
    fn sleeper() -> (oneshot::Sender<()>, mpsc::Receiver<thread::Thread>) {
        Keeper::current().runtime().unwrap();
        let ((wake, woken), (tell, ran_on)) = (oneshot::channel(), mpsc::channel());
        spawn(async move {
            woken.await.unwrap();
            tell.send(thread::current()).unwrap();
        });
        (wake, ran_on)
    }

    #[test]
    fn a_task_runs_at_the_end_of_the_turn_that_woke_it() {
        let ((wake, ran_on), turn) = (sleeper(), Turn::begin());
        wake.send(()).unwrap();
        drop(Turn::begin());
        assert!(ran_on.try_recv().is_err());
        drop(turn);
        assert_eq!(ran_on.try_recv().unwrap().id(), thread::current().id());
    }

    #[test]
    fn outside_a_turn_the_keeper_runs_it_even_after_a_panic() {
        let ((panics, _), (wake, ran_on)) = (sleeper(), sleeper());
        drop(panics);
        wake.send(()).unwrap();
        assert_eq!(ran_on.recv().unwrap().name(), Some("lockfence"));
    }
}
