//! `LOCK.ACQUIRE lock owner ttl-ms [WAIT timeout-ms] [KEEP keep-ms] [SHARED | LIMIT n] [WAITED ms] [MINTOKEN t] [WITHINFO]`

use alloc::string::ToString as _;
use alloc::vec;
use alloc::vec::Vec;
use core::ops::RangeInclusive;

use super::{is, number, token, unexpected};
use crate::clock::Ttl;
use crate::error::Refusal;
use crate::ids::{Mode, Owner, Token};
use crate::limits;

/// How long to wait for the lock.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Wait {
    /// Without limit (`WAIT 0`, as for BLPOP).
    Forever,
    /// This many milliseconds, up to 365 days.
    Ms(u64),
}

/// A request for a lock.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Acquire<'a> {
    /// The owner that asks.
    pub owner: Owner<'a>,
    /// The lease asked for.
    pub ttl: Ttl,
    /// Whether to wait, and how long.
    pub wait: Option<Wait>,
    /// How long the owner keeps its place in the queue after this request.
    pub keep_ms: Option<u32>,
    /// How many may hold it.
    pub mode: Mode,
    /// How long the caller has already waited in its client. Only for [`Mode::Shared`] does it affect the order.
    pub waited_ms: Option<u64>,
    /// The least token asked for.
    pub min_token: Option<Token>,
    /// Whether it has `WITHINFO`, which makes the reply a map.
    pub with_info: bool,
}

impl<'a> Acquire<'a> {
    /// A plain request: exclusive, without waiting.
    #[must_use]
    pub const fn new(owner: Owner<'a>, ttl: Ttl) -> Self {
        Self {
            owner,
            ttl,
            wait: None,
            keep_ms: None,
            mode: Mode::Exclusive,
            waited_ms: None,
            min_token: None,
            with_info: false,
        }
    }

    /// Whether the request joins the queue if it is not granted.
    #[must_use]
    pub const fn queues(&self) -> bool {
        self.wait.is_some() || self.keep_ms.is_some()
    }

    /// Reads the words after the lock's name.
    ///
    /// # Errors
    /// A refusal that names the offending word.
    pub fn parse(words: &[&'a [u8]], ttl_ms: RangeInclusive<u64>) -> Result<Self, Refusal> {
        let [owner, ttl, options @ ..] = words else { return Err(Refusal::WrongArity("lock.acquire")) };
        let owner = Owner::new(owner).ok_or(Refusal::BadOwner)?;
        let mut request = Self::new(owner, parse_ttl(ttl, ttl_ms)?);
        let mut rest = options.iter().copied();
        while let Some(word) = rest.next() {
            request.parse_option(word, &mut rest)?;
        }
        Ok(request)
    }

    fn parse_option(
        &mut self,
        word: &[u8],
        rest: &mut impl Iterator<Item = &'a [u8]>,
    ) -> Result<(), Refusal> {
        let mut value = |name| rest.next().ok_or(Refusal::WithoutValue(name));
        let has_mode = self.mode != Mode::Exclusive;
        if is(word, "WAIT") && self.wait.is_none() {
            let ms = number("WAIT timeout-ms", value("WAIT")?, 0, limits::TTL_MS_MAX)?;
            self.wait = Some(if ms == 0 { Wait::Forever } else { Wait::Ms(ms) });
        } else if is(word, "SHARED") && !has_mode {
            self.mode = Mode::Shared;
        } else if is(word, "LIMIT") && !has_mode {
            let n = number("LIMIT", value("LIMIT")?, 1, u64::from(limits::HOLDERS_MAX))?;
            self.mode = Mode::Limit(n as u32);
        } else if is(word, if self.mode == Mode::Shared { "LIMIT" } else { "SHARED" }) {
            return Err(Refusal::SharedWithLimit);
        } else if is(word, "MINTOKEN") && self.min_token.is_none() {
            self.min_token = Some(token("MINTOKEN", value("MINTOKEN")?)?);
        } else if is(word, "WITHINFO") && !self.with_info {
            self.with_info = true;
        } else if is(word, "KEEP") && self.keep_ms.is_none() {
            self.keep_ms = Some(number("KEEP keep-ms", value("KEEP")?, 1, limits::KEEP_MS_MAX)? as u32);
        } else if is(word, "WAITED") && self.waited_ms.is_none() {
            self.waited_ms = Some(number("WAITED", value("WAITED")?, 0, limits::TTL_MS_MAX)?);
        } else {
            return Err(unexpected(word));
        }
        Ok(())
    }

    /// The whole command, as a client sends it.
    #[must_use]
    pub fn words(&self, lock: &[u8]) -> Vec<Vec<u8>> {
        let mut words: Vec<Vec<u8>> =
            vec![b"LOCK.ACQUIRE".to_vec(), lock.to_vec(), self.owner.bytes().to_vec()];
        let mut push = |text: &str| words.push(text.as_bytes().to_vec());
        push(&self.ttl.ms().to_string());
        if let Some(wait) = self.wait {
            let ms = if let Wait::Ms(ms) = wait { ms } else { 0 };
            push("WAIT");
            push(&ms.to_string());
        }
        if let Some(ms) = self.keep_ms {
            push("KEEP");
            push(&ms.to_string());
        }
        match self.mode {
            Mode::Exclusive => {}
            Mode::Shared => push("SHARED"),
            Mode::Limit(n) => {
                push("LIMIT");
                push(&n.to_string());
            }
        }
        if let Some(ms) = self.waited_ms {
            push("WAITED");
            push(&ms.to_string());
        }
        if let Some(token) = self.min_token {
            push("MINTOKEN");
            push(&token.get().to_string());
        }
        if self.with_info {
            push("WITHINFO");
        }
        words
    }
}

pub(super) fn parse_ttl(word: &[u8], ttl_ms: RangeInclusive<u64>) -> Result<Ttl, Refusal> {
    let (min, max) = ttl_ms.into_inner();
    let ms = number("ttl-ms", word, 1, max)?;
    if ms < min {
        return Err(Refusal::TtlTooShort { min });
    }
    Ttl::from_ms(ms).ok_or(Refusal::BadNumber { what: "ttl-ms", min, max })
}
