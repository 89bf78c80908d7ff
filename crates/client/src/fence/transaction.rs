//! Several commands under one check of the tokens.

use redis::{Cmd, Value};

use super::tokens::Tokens;
use crate::error::Error;

/// A batch of commands that runs without interruption, and only if all of its fencing tokens are valid.
///
/// In a cluster, the locks or fences and all data keys need the same hash tag.
#[derive(Debug)]
#[must_use = "nothing is sent before `commit`"]
pub struct Transaction {
    tokens: Result<Tokens, Error>,
    commands: Vec<Cmd>,
}

impl Transaction {
    pub(crate) const fn new(tokens: Result<Tokens, Error>) -> Self {
        Self { tokens, commands: Vec::new() }
    }

    /// Adds a command to the transaction. Nothing is sent until [`Self::commit`].
    pub fn call(mut self, command: &Cmd) -> Self {
        self.commands.push(command.clone());
        self
    }

    /// Checks the tokens, runs the commands and returns their replies in order.
    ///
    /// # Errors
    /// * [`Error::Fenced`] if a token is stale, or [`Error::Lost`] if a group has lost a lock. Nothing was written.
    /// * [`Error::Refused`] if the server is unreachable or rejects the transaction. Nothing was written.
    /// * [`Error::Config`] if the transaction is for a quorum, which stores no data. Nothing was written.
    /// * [`Error::Incomplete`] if a command failed partway through. The earlier commands are not rolled back.
    /// * [`Error::Indeterminate`] if the transaction was not confirmed. It may or may not have run, and is not resent.
    pub async fn commit(self) -> Result<Vec<Value>, Error> {
        self.tokens?.run(&self.commands).await
    }
}
