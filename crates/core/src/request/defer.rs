//! `DEFER`: the reply is not held for the replicas. It comes with a receipt, which the client must have confirmed.
//!
//! The `LOCK` commands take `DEFER` as their last word. `FENCE.CALL` has no room for a last word, so all `FENCE` commands take it
//! after the token's digits. Modules before 1.2 refuse both forms before they run anything.

use super::{is, token};
use crate::error::Refusal;
use crate::ids::Token;

const SUFFIX: &str = ":DEFER";

/// The words of `LOCK.ACQUIRE` or `LOCK.EXTEND` after the lock's name, without a last `DEFER`; and whether there was one.
#[must_use]
#[inline]
pub fn split_defer<'w, 'a>(words: &'w [&'a [u8]]) -> (&'w [&'a [u8]], bool) {
    match words {
        // The owner and the TTL come first.
        [rest @ .., last] if rest.len() >= 2 && is(last, "DEFER") => (rest, true),
        _ => (words, false),
    }
}

/// Whether the words of a `FENCE` command after the key begin with `token:DEFER`.
#[must_use]
#[inline]
pub fn has_deferring_token(words: &[&[u8]]) -> bool {
    words.first().is_some_and(|word| without_suffix(word).is_some())
}

/// Reads `token` or `token:DEFER`.
pub(super) fn deferrable_token(word: &[u8]) -> Result<Token, Refusal> {
    token("token", without_suffix(word).unwrap_or(word))
}

#[inline]
fn without_suffix(word: &[u8]) -> Option<&[u8]> {
    let (digits, end) = word.split_last_chunk::<{ SUFFIX.len() }>()?;
    is(end, SUFFIX).then_some(digits)
}
