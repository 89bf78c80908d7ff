//! A connection that many requests share, and that any of them can reset.
//!
//! The kernel retransmits a request that got no answer, and delivers it when a partition ends. Only a reset discards it,
//! together with all other open requests.
//!
//! Requests are sent in the order of their first poll. While one waits to learn whether it may be deferred, so do all later ones.

use std::sync::Arc;
use std::time::Duration;

use futures_util::FutureExt as _;
use futures_util::future::{BoxFuture, ready};
use redis::aio::MultiplexedConnection;
use tokio::runtime::Handle;
use tokio::sync::{Notify, oneshot};
use tokio::task::unconstrained;
use tokio::time::Instant;

use super::connect::Connection;
use super::deferral::{Deferral, Read, Step, Traffic, deferred};
use super::receipts::Receipts;
use super::request::{Kind, Limit, Request, Role, deadline, left};
use super::wire::{Answer, command_of};
use crate::mutex::Mutex;
use crate::quorum::{Failure, FailureKind};

pub(super) struct SharedConnection {
    state: Mutex<State>,
    was_reset: Notify,
    /// Kept per connection, so that the confirmation task runs on the same runtime as the requests.
    pub(super) receipts: Arc<Receipts>,
}

struct State {
    /// `None` after a reset.
    connection: Option<Connection>,
    open_requests: usize,
    /// The latest deadline of any request.
    awaited_until: Instant,
    answered_at: Option<Instant>,
    deferral: Deferral,
    backlog: Vec<Unsent>,
}

/// A request in the backlog.
struct Unsent {
    request: Request,
    is_among_many: bool,
    tell: oneshot::Sender<Sent>,
}

/// A request that has left the backlog.
struct Sent {
    is_deferred: bool,
    answer: BoxFuture<'static, Answer>,
}

/// How a request gets to the server.
enum Way {
    Direct { connection: Connection, defers: bool },
    Backlog(oneshot::Receiver<Sent>),
}

/// How a request ended.
pub(super) enum Exchange {
    Ended(Read),
    TimedOut,
    /// The connection was reset before the request was sent.
    NotSent,
}

impl SharedConnection {
    pub(super) fn new(connection: Connection, traffic: Arc<Traffic>) -> Arc<Self> {
        let state = State {
            connection: Some(connection),
            open_requests: 0,
            awaited_until: Instant::now(),
            answered_at: None,
            deferral: Deferral::new(traffic),
            backlog: Vec::new(),
        };
        Arc::new(Self { state: Mutex::new(state), was_reset: Notify::new(), receipts: Arc::default() })
    }

    /// `None` after a reset.
    pub(super) fn connection(&self) -> Option<Connection> {
        self.state.lock().connection.clone()
    }

    pub(super) async fn exchange(self: &Arc<Self>, request: &Request, is_among_many: bool) -> Exchange {
        let (limit, was_reset) = (request.limit(), self.was_reset.notified());
        let Some((mut open, way)) = self.enter(request, is_among_many, limit) else {
            return Exchange::NotSent;
        };
        let ended = async {
            tokio::select! {
                biased;
                Some((was_deferred, answer)) = way.send(request) => {
                    open.is_answered = true;
                    let mut state = self.state.lock();
                    state.answered_at = Some(Instant::now());
                    Exchange::Ended(state.deferral.read(&request.role, was_deferred, answer))
                }
                () = was_reset => {
                    let failure = Failure::new(FailureKind::Unknown, "an earlier request got no answer");
                    Exchange::Ended(Read::Final(Err(failure)))
                }
                () = self.reaches(limit) => Exchange::TimedOut,
            }
        };
        // Otherwise tokio puts off the requests of a task that has used up its budget, and changes their order.
        unconstrained(ended).await
    }

    /// Whether `request` would be sent with `DEFER` under load. Asks the server if its support is unknown.
    pub(super) async fn would_defer(self: &Arc<Self>, request: &Request) -> bool {
        let step = self.state.lock().deferral.next(request, true);
        if let Step::AskAndWait(lock) = step {
            self.exchange(&question(&lock, request), false).await;
        }
        self.state.lock().deferral.defers(&request.role, true)
    }

    /// Returns when a request with that limit has timed out.
    pub(super) async fn reaches(&self, limit: Limit) {
        tokio::time::sleep_until(limit.expires).await;
        while let Some(rest) = limit.silence.and_then(|time| self.until_silent_for(time)) {
            tokio::time::sleep(rest).await;
        }
    }

    pub(super) fn until_silent_for(&self, time: Duration) -> Option<Duration> {
        time.checked_sub(self.state.lock().answered_at?.elapsed())
    }

    /// Whether, after a request has timed out, others are still in flight and the latest deadline is more than `within` away.
    pub(super) fn is_worth_keeping(&self, within: Duration) -> bool {
        let state = self.state.lock();
        state.open_requests > 0 && state.awaited_until > deadline(within)
    }

    /// Fails all open requests, which closes the socket.
    pub(super) fn reset(&self) {
        self.state.lock().connection = None;
        self.was_reset.notify_waiters();
    }

    fn enter<'s>(
        self: &'s Arc<Self>,
        request: &'s Request,
        is_among_many: bool,
        limit: Limit,
    ) -> Option<(OpenRequest<'s>, Way)> {
        let mut state = self.state.lock();
        let connection = state.connection.clone()?;
        state.open_requests += 1;
        state.awaited_until = state.awaited_until.max(limit.expires);
        let step = match request.role {
            // `Deferral::next` already counted this question when it returned `AskAndWait` for another request.
            Role::Info => Step::SendAsQuestion,
            _ if !state.backlog.is_empty() => Step::Wait,
            _ => state.deferral.next(request, is_among_many),
        };
        let way = match step {
            Step::Send { defers } => Way::Direct { connection, defers },
            Step::SendAsQuestion => Way::Direct { connection, defers: false },
            Step::Wait | Step::AskAndWait(_) => {
                let (tell, sent) = oneshot::channel();
                state.backlog.push(Unsent { request: request.clone(), is_among_many, tell });
                Way::Backlog(sent)
            }
        };
        drop(state);
        if let Step::AskAndWait(lock) = &step {
            let (shared, question) = (self.clone(), question(lock, request));
            // Spawned, so that the backlog still gets its answer if this caller is cancelled.
            tokio::spawn(async move { drop(shared.exchange(&question, false).await) });
        }
        let is_question = step == Step::SendAsQuestion;
        Some((OpenRequest { shared: self, request, is_question, is_answered: false }, way))
    }

    /// Resets the connection unless a `PING` is answered within `limit`. Its reply proves that all earlier requests have run.
    async fn reset_unless_answered(self: Arc<Self>, limit: Limit) {
        let ping = Request::plain(["PING"], limit.silence.unwrap_or_else(|| left(limit.expires)));
        let is_answered = tokio::select! {
            biased;
            exchange = self.exchange(&ping, false) => matches!(exchange, Exchange::Ended(_)),
            () = self.reaches(limit) => false,
        };
        if !is_answered {
            self.reset();
        }
    }
}

impl State {
    /// Sends the backlog, unless the server has yet to say whether it supports `DEFER`.
    fn send_backlog(&mut self) {
        if self.backlog.is_empty() || self.deferral.is_answer_under_way() {
            return;
        }
        let backlog = std::mem::take(&mut self.backlog);
        let Some(connection) = &self.connection else { return };
        for Unsent { request, is_among_many, tell } in backlog.into_iter().filter(|it| !it.tell.is_closed()) {
            let is_deferred = self.deferral.defers(&request.role, is_among_many);
            let mut requests = connection.requests.clone();
            let mut answer = async move { send(&request, is_deferred, &mut requests).await }.boxed();
            // The first poll queues the request, so its place does not depend on when its caller runs.
            if let Some(early) = unconstrained(&mut answer).now_or_never() {
                answer = ready(early).boxed();
            }
            // Its caller may have gone just now.
            let _ = tell.send(Sent { is_deferred, answer });
        }
    }
}

impl Way {
    /// Whether the request was deferred, and its answer. `None` if the connection was reset before it was sent.
    async fn send(self, request: &Request) -> Option<(bool, Answer)> {
        match self {
            Self::Direct { mut connection, defers } => {
                Some((defers, send(request, defers, &mut connection.requests).await))
            }
            Self::Backlog(sent) => {
                let Sent { is_deferred, answer } = sent.await.ok()?;
                Some((is_deferred, answer.await))
            }
        }
    }
}

async fn send(request: &Request, defers: bool, connection: &mut MultiplexedConnection) -> Answer {
    if !defers {
        return request.exchange(connection).await;
    }
    let cmds = request.cmds.iter().map(|cmd| deferred(&request.role, cmd)).collect();
    Request { cmds, role: request.role.clone(), greeting: None, ..*request }.exchange(connection).await
}

/// Builds the `LOCK.INFO` that asks whether the server supports `DEFER`, with the routing and timeout of `request`.
fn question(lock: &[u8], request: &Request) -> Request {
    let cmds = vec![command_of([b"LOCK.INFO", lock])];
    Request { cmds, kind: Kind::Plain(request.patience()), role: Role::Info, greeting: None, ..*request }
}

/// Counts a request, and ensures that a write does not run after its limit, even if its future is dropped.
struct OpenRequest<'s> {
    shared: &'s Arc<SharedConnection>,
    request: &'s Request,
    is_question: bool,
    is_answered: bool,
}

impl Drop for OpenRequest<'_> {
    fn drop(&mut self) {
        let mut state = self.shared.state.lock();
        state.open_requests -= 1;
        if self.is_question {
            state.deferral.question_ended();
        }
        state.send_backlog();
        let (false, Kind::Write(limit)) = (self.is_answered, self.request.kind) else { return };
        let has_time = limit.silence.is_some() || Instant::now() < limit.expires;
        match Handle::try_current() {
            Ok(runtime) if state.open_requests > 0 && has_time => {
                drop(state);
                runtime.spawn(self.shared.clone().reset_unless_answered(limit));
            }
            _ => {
                state.connection = None;
                drop(state);
                self.shared.was_reset.notify_waiters();
            }
        }
    }
}
