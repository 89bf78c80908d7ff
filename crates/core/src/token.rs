//! Which token a grant gets.
//!
//! 1. A token is the highest of: the wall clock in µs, the lock's counter + 1, the server-wide *floor*, and `MINTOKEN`.
//! 2. When a lock's key is deleted, renamed or moved, the floor rises above its counter. After FLUSHALL, FLUSHDB and SWAPDB it
//!    rises above every token that this server knows.
//! 3. At every start and promotion the floor rises to 30 s ahead of the clock and 11 s ahead of the highest known token.
//! 4. `MINTOKEN` may be at most 10 s ahead of the clock, or of the floor that was set at the last start or promotion.
//!
//! It is a hybrid logical clock (Kulkarni et al., "Logical Physical Clocks", 2014). Each record has a counter of its own; the
//! floor stands in for those of deleted records.

use crate::clock::Now;
use crate::error::Refusal;
use crate::ids::Token;
use crate::limits;

/// Issues the tokens of all locks of one server.
#[derive(Clone, Debug, Default)]
pub struct Issuer {
    highest: u64,
    floor: u64,
    floor_at_start: u64,
}

impl Issuer {
    /// The highest token that this server has issued, replicated or loaded; 0 if there is none.
    #[must_use]
    pub const fn highest(&self) -> u64 {
        self.highest
    }

    /// New tokens are never lower than this.
    #[must_use]
    pub const fn floor(&self) -> u64 {
        self.floor
    }

    /// The floor that was set at the last start or promotion. Lower tokens were issued before then, or by another server.
    #[must_use]
    pub const fn floor_at_start(&self) -> u64 {
        self.floor_at_start
    }

    /// How far the highest token or the floor is ahead of the clock.
    #[must_use]
    pub fn ahead_us(&self, now: Now) -> u64 {
        self.highest.max(self.floor).saturating_sub(now.wall.micros())
    }

    /// The token of the next grant of a lock with that counter (0 if it has no record).
    ///
    /// # Errors
    /// [`Refusal::Exhausted`] above 2^53-1.
    pub fn next(&self, counter: u64, min_token: Option<Token>, now: Now) -> Result<Token, Refusal> {
        let min_token = min_token.map_or(0, Token::get);
        Token::new(self.base(now).max(counter + 1).max(min_token)).ok_or(Refusal::Exhausted)
    }

    fn base(&self, now: Now) -> u64 {
        now.wall.micros().max(self.floor)
    }

    /// Checks a client's `MINTOKEN`. A value up to the lock's counter is always accepted, because it skips no tokens.
    ///
    /// # Errors
    /// [`Refusal::MinTokenTooFarAhead`].
    pub fn check_min_token(&self, min_token: Option<Token>, counter: u64, now: Now) -> Result<(), Refusal> {
        let Some(min_token) = min_token else { return Ok(()) };
        let highest = (self.start_or_clock(now) + limits::MIN_TOKEN_AHEAD_US).max(counter);
        if min_token.get() > highest {
            return Err(Refusal::MinTokenTooFarAhead { min_token, highest });
        }
        Ok(())
    }

    fn start_or_clock(&self, now: Now) -> u64 {
        now.wall.micros().max(self.floor_at_start)
    }

    /// Whether a client may `RESTORE` a lock with this counter.
    /// A huge counter could raise the floor and exhaust all locks' tokens.
    #[must_use]
    pub fn accepts_restored(&self, counter: u64, now: Now) -> bool {
        counter <= self.start_or_clock(now) + limits::RESTORE_AHEAD_US
    }

    /// Takes note of a token that was issued, replicated or loaded.
    pub fn observe(&mut self, token: u64) {
        self.highest = self.highest.max(token);
    }

    /// Raises the floor above the counter of a record whose key was deleted, renamed or moved.
    pub fn record_removed(&mut self, counter: u64) {
        self.floor = self.floor.max(counter + 1);
    }

    /// Raises the floor above every known token, after a bulk removal such as `FLUSHALL`, `FLUSHDB` or `SWAPDB`.
    pub fn records_removed(&mut self) {
        self.record_removed(self.highest);
    }

    /// Whether a record can be deleted, because the clock or the floor already guarantees a token above its counter.
    #[must_use]
    pub fn can_forget(&self, counter: u64, now: Now) -> bool {
        self.base(now) > counter
    }

    /// A start or promotion: the floor rises above tokens that may have been issued before and are not known here.
    pub fn start(&mut self, now: Now) {
        let ahead_of_clock = now.wall.micros() + limits::START_AHEAD_OF_CLOCK_US;
        let ahead_of_highest = self.highest + limits::START_AHEAD_OF_HIGHEST_US;
        self.floor = self.floor.max(ahead_of_clock).max(ahead_of_highest);
        self.floor_at_start = self.floor;
    }
}
