//! A connection's requests that have no answer yet: their order, their replies and their timeouts.

use std::collections::VecDeque;
use std::mem;
use std::time::{Duration, Instant};

use lockfence_quorum::Failure;
use redis::Value;
use tokio::sync::oneshot;

use super::request::{Limit, Request, no_answer};
use super::wire::Answer;

#[derive(Debug)]
struct Open {
    /// How many replies it gets, including that to `ASKING`.
    replies: usize,
    asking: bool,
    limit: Limit,
    is_write: bool,
    /// `None` once it has timed out.
    tell: Option<oneshot::Sender<Answer>>,
}

#[derive(Debug, Default)]
pub(super) struct Backlog {
    open: VecDeque<Open>,
    /// How many replies are due.
    pub(super) expected: usize,
    /// The replies so far, if the first request has several commands.
    partial: Vec<Value>,
    /// How many requests were answered, and when the last reply came.
    pub(super) answered: u64,
    pub(super) answered_at: Option<Instant>,
    /// How many requests were written, and when the server last got one while it had none.
    written: u64,
    asked_at: Option<Instant>,
    /// No request times out before this.
    pub(super) due: Option<Instant>,
}

impl Backlog {
    pub(super) fn is_empty(&self) -> bool {
        self.open.is_empty()
    }

    pub(super) fn has_answered_within(&self, time: Duration) -> bool {
        self.answered_at.is_some_and(|at| at.elapsed() < time)
    }

    /// How many requests were added.
    pub(super) fn added(&self) -> u64 {
        self.answered + self.open.len() as u64
    }

    pub(super) fn add(&mut self, request: &Request, limit: Limit) -> oneshot::Receiver<Answer> {
        let (tell, answer) = oneshot::channel();
        let (asking, is_write) = (request.asking, request.is_write());
        let replies = request.cmds.len() + usize::from(asking);
        self.due =
            Some(self.due.filter(|_| !self.is_empty()).map_or(limit.expires, |due| due.min(limit.expires)));
        self.expected += replies;
        self.open.push_back(Open { replies, asking, limit, is_write, tell: Some(tell) });
        answer
    }

    pub(super) fn unwritten(&self) -> u64 {
        self.added() - self.written
    }

    /// Notes that all requests so far are being written.
    pub(super) fn note_written(&mut self) {
        if self.written == self.answered {
            self.asked_at = Some(Instant::now());
        }
        self.written = self.added();
    }

    /// Since when the server has owed a reply. A process that stalls before it writes must not blame the server.
    pub(super) fn silent_since(&self) -> Option<Instant> {
        self.answered_at.max(self.asked_at)
    }

    /// Gives the next reply to its request.
    pub(super) fn answer(&mut self, reply: Value) {
        let Some(first) = self.open.front_mut() else { return };
        self.expected -= 1;
        first.replies -= 1;
        if mem::take(&mut first.asking) {
            return;
        }
        if first.replies > 0 {
            return self.partial.push(reply);
        }
        let answer = if self.partial.is_empty() {
            reply
        } else {
            self.partial.push(reply);
            Value::Array(mem::take(&mut self.partial))
        };
        first.end(Ok(answer));
        self.open.pop_front();
        self.answered += 1;
    }

    /// Fails the requests that have timed out, or returns `false` if the connection must be reset for that.
    ///
    /// It is kept for requests with much later deadlines: it preserves order, so none can overtake one that has timed out. But
    /// a write must not run after its limit.
    pub(super) fn time_out(&mut self, now: Instant) -> bool {
        if self.due.is_none_or(|due| now < due) {
            return true;
        }
        let is_awaited = |open: &&Open| open.tell.as_ref().is_some_and(|tell| !tell.is_closed());
        let awaited_until = self.open.iter().filter(is_awaited).map(|open| open.limit.expires).max();
        let silent_since = self.silent_since();
        self.due = None;
        for open in self.open.iter_mut().filter(|open| open.tell.is_some()) {
            let due = open.limit.due(silent_since);
            if now < due {
                self.due = Some(self.due.map_or(due, |earlier| earlier.min(due)));
            } else if open.is_write || awaited_until.is_none_or(|until| until - now <= open.limit.within) {
                return false;
            } else {
                open.end(Err(no_answer(open.limit.within)));
            }
        }
        true
    }

    /// Fails all requests: the first with `first`, and the others with `others`, unless they have timed out themselves.
    pub(super) fn fail(self, first: Failure, others: &Failure) {
        let (now, silent_since, mut first) = (Instant::now(), self.silent_since(), Some(first));
        for mut open in self.open {
            let failure = first.take().unwrap_or_else(|| others.clone());
            let has_timed_out = open.limit.due(silent_since) <= now;
            open.end(Err(if has_timed_out { no_answer(open.limit.within) } else { failure }));
        }
    }
}

impl Open {
    fn end(&mut self, answer: Answer) {
        if let Some(tell) = self.tell.take() {
            // The caller may have gone.
            let _ = tell.send(answer);
        }
    }
}
