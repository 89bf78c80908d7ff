//! A fence remembers the highest token that it has seen. The tokens are issued by a lock elsewhere.

use crate::error::{RecordKind, Refusal};
use crate::ids::Token;

/// A fence's record. The default one has seen nothing yet.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Fence {
    counter: u64,
}

impl Fence {
    /// A fence that has seen `token`.
    #[must_use]
    pub const fn new(token: Token) -> Self {
        Self { counter: token.get() }
    }

    /// The highest token seen.
    #[must_use]
    pub const fn counter(&self) -> u64 {
        self.counter
    }

    /// Whether `token` is still valid; returns the counter.
    ///
    /// # Errors
    /// [`Refusal::Stale`] below the counter.
    pub fn check(&self, token: Token) -> Result<u64, Refusal> {
        if token.get() < self.counter {
            return Err(Refusal::Stale { token, counter: self.counter, kind: RecordKind::Fence });
        }
        Ok(self.counter)
    }

    /// Raises the counter to `token`, if it is lower.
    pub fn raise(&mut self, token: u64) {
        self.counter = self.counter.max(token);
    }
}
