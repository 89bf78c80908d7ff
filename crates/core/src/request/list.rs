//! `LOCK.LIST cursor [MATCH pattern] [COUNT n]`

use super::{is, number, unexpected};
use crate::error::Refusal;
use crate::limits;

/// A request for the next part of a listing.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct List<'a> {
    /// 0, or what the last call has returned.
    pub cursor: u64,
    /// See [`crate::pattern`].
    pub pattern: Option<&'a [u8]>,
    /// The most locks to return, up to [`limits::LIST_COUNT_MAX`].
    pub count: usize,
}

impl<'a> List<'a> {
    /// Reads the words after the command's name.
    ///
    /// # Errors
    /// A refusal that names the offending word.
    pub fn parse(words: &[&'a [u8]]) -> Result<Self, Refusal> {
        let [cursor, options @ ..] = words else { return Err(Refusal::WrongArity("lock.list")) };
        let cursor = number("cursor", cursor, 0, u64::MAX)?;
        let (mut pattern, mut count) = (None, None);
        let mut rest = options.iter().copied();
        while let Some(word) = rest.next() {
            let mut value = |name| rest.next().ok_or(Refusal::WithoutValue(name));
            if is(word, "MATCH") && pattern.is_none() {
                pattern = Some(value("MATCH")?);
            } else if is(word, "COUNT") && count.is_none() {
                count = Some(number("COUNT", value("COUNT")?, 1, u64::from(u32::MAX))? as usize);
            } else {
                return Err(unexpected(word));
            }
        }
        let count = count.unwrap_or(limits::LIST_COUNT_DEFAULT).min(limits::LIST_COUNT_MAX);
        Ok(Self { cursor, pattern, count })
    }
}
