//! Why a request failed: a message for people, and its kind for programs.

use std::fmt;
use std::ops::Deref;

use lockfence_quorum::{CauseKind, Failure};

/// The reason in [`Error::Refused`](crate::Error::Refused) and [`Error::Indeterminate`](crate::Error::Indeterminate).
///
/// It displays as its message, dereferences to `str`, and converts to and from `String`. A cause that is made from a string has
/// the kind [`CauseKind::Other`], and is not retryable.
#[derive(Clone, PartialEq, Eq, thiserror::Error)]
#[error("{text}")]
pub struct Cause {
    pub(crate) text: String,
    pub(crate) kinds: Vec<CauseKind>,
    /// The answer of [`Error::is_retryable`](crate::Error::is_retryable).
    pub(crate) is_retryable: bool,
}

impl Cause {
    /// Returns the kind of the failure.
    #[must_use]
    pub fn kind(&self) -> CauseKind {
        first(&self.kinds)
    }

    /// Returns all kinds that apply, in order. Sentinels can each fail for a different reason.
    #[must_use]
    pub fn kinds(&self) -> &[CauseKind] {
        &self.kinds
    }

    /// Returns the message.
    #[must_use]
    pub fn as_str(&self) -> &str {
        &self.text
    }

    /// The cause of a failure in the client itself that may be over by the next try.
    pub(crate) fn passing(text: impl Into<String>) -> Self {
        Self { is_retryable: true, ..Self::from(text.into()) }
    }
}

pub(crate) fn first(kinds: &[CauseKind]) -> CauseKind {
    kinds.first().copied().unwrap_or(CauseKind::Other)
}

impl From<Failure> for Cause {
    fn from(failure: Failure) -> Self {
        // A waiter outlasts an unknown error, but the same data command would only get it again.
        let is_retryable = !failure.kind.is_final() && !failure.is(CauseKind::Rejected);
        Self { text: failure.text, kinds: failure.causes, is_retryable }
    }
}

impl From<String> for Cause {
    fn from(text: String) -> Self {
        Self { text, kinds: Vec::new(), is_retryable: false }
    }
}

impl From<&str> for Cause {
    fn from(text: &str) -> Self {
        text.to_owned().into()
    }
}

impl From<Cause> for String {
    fn from(cause: Cause) -> Self {
        cause.text
    }
}

impl Deref for Cause {
    type Target = str;

    fn deref(&self) -> &str {
        &self.text
    }
}

impl fmt::Debug for Cause {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.text.fmt(f)
    }
}
