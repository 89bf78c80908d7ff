//! Replies that wait for replicas, in the order of their commands.

use alloc::collections::VecDeque;

use crate::clock::Instant;
use crate::limits;

#[derive(Debug)]
struct Held<R> {
    reply: R,
    /// The offset that the replicas must acknowledge. `None` until `seal`, because a command is replicated only after it returns.
    needs: Option<u64>,
    until: Instant,
}

/// The held replies of one server.
#[derive(Debug)]
pub struct HeldReplies<R> {
    replies: VecDeque<Held<R>>,
    /// The highest offset that any reply has needed.
    needed: u64,
    /// The offset just before the last acknowledgement request. Replicas answer with this offset, which excludes the request.
    asked_at: u64,
}

impl<R> Default for HeldReplies<R> {
    fn default() -> Self {
        Self { replies: VecDeque::new(), needed: 0, asked_at: 0 }
    }
}

impl<R> HeldReplies<R> {
    /// Holds the reply of a command that began at `offset_before`.
    /// Even a read needs a higher offset acknowledged, or an idle primary that has been replaced would confirm stale data.
    pub fn hold(&mut self, reply: R, offset_before: u64, now: Instant) {
        if self.replies.is_empty() {
            // Offsets can go backwards after a full sync from another primary.
            (self.needed, self.asked_at) = (0, 0);
        }
        self.needed = self.needed.max(offset_before + 1);
        self.replies.push_back(Held { reply, needs: None, until: now.plus_ms(limits::CONFIRM_MS) });
    }

    /// Sets the offset that each newly held reply needs. `offset` must cover the effects of all commands so far.
    pub fn seal(&mut self, offset: u64) {
        for held in self.replies.iter_mut().rev().take_while(|held| held.needs.is_none()) {
            self.needed = self.needed.max(offset);
            held.needs = Some(self.needed);
        }
    }

    /// Whether the caller must ask the replicas to acknowledge, now that the stream is at `offset`.
    pub fn take_request(&mut self, offset: u64) -> bool {
        let is_due = self.needs_request() && offset > self.asked_at;
        if is_due {
            self.asked_at = offset;
        }
        is_due
    }

    /// Whether a held reply needs another acknowledgement request.
    /// A command that wrote nothing needs two: the first advances the offset, and the second gets that offset acknowledged.
    #[must_use]
    pub fn needs_request(&self) -> bool {
        !self.replies.is_empty() && self.asked_at < self.needed
    }

    /// Removes the oldest reply if the acknowledged `offset` confirms it.
    pub fn take_confirmed(&mut self, offset: u64) -> Option<R> {
        self.take_first_if(|held| held.needs.is_some_and(|needs| needs <= offset))
    }

    /// The next reply, if it has waited for too long.
    pub fn take_expired(&mut self, now: Instant) -> Option<R> {
        self.take_first_if(|held| held.until <= now)
    }

    fn take_first_if(&mut self, is_due: impl FnOnce(&Held<R>) -> bool) -> Option<R> {
        self.replies.front().is_some_and(is_due).then(|| self.take_first()).flatten()
    }

    /// The next reply.
    pub fn take_first(&mut self) -> Option<R> {
        self.replies.pop_front().map(|held| held.reply)
    }

    /// The first reply that `is_wanted` accepts.
    pub fn take(&mut self, is_wanted: impl Fn(&R) -> bool) -> Option<R> {
        let index = self.replies.iter().position(|held| is_wanted(&held.reply))?;
        self.replies.remove(index).map(|held| held.reply)
    }

    /// How many replies are held.
    #[must_use]
    pub fn len(&self) -> usize {
        self.replies.len()
    }

    /// Whether none is.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.replies.is_empty()
    }
}
