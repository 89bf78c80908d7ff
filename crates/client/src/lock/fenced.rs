//! Writes that the server rejects once a later holder has the lock.

use std::sync::atomic::Ordering;
use std::time::Duration;

use redis::{Cmd, ToRedisArgs, Value};

use super::guard::{Check, Guard, append};
use super::transaction::Transaction;
use crate::error::Error;
use crate::quorum::FailureKind;
use crate::transport::wire::line;

/// A handle for fenced writes. Cheap to clone. It connects when it is first used, and again if its connection broke. The
/// client's [`fence_timeout`](crate::Builder::fence_timeout) limits every command, connecting included.
///
/// If the fence's key is deleted, commands return [`Error::Fenced`]. If you still hold the lock, call
/// [`Held::fence`](crate::Held::fence) again.
#[derive(Clone, Debug)]
pub struct Fenced {
    pub(super) guard: Guard,
    /// Whether single commands need the script, too: there are several fences, or the module does not know this one.
    needs_script: bool,
}

impl Fenced {
    pub(super) const fn by_module(guard: Guard) -> Self {
        Self { guard, needs_script: false }
    }

    pub(super) const fn by_script(guard: Guard) -> Self {
        Self { guard, needs_script: true }
    }

    /// Advances one fence to its token: from now on, the server rejects lower ones.
    pub(super) async fn advance(guard: Guard, expiry: Option<Duration>) -> Result<Self, Error> {
        let mut forbidden = None;
        if !guard.data.lacks_module.load(Ordering::Relaxed) {
            let mut cmd = with_token("FENCE.ADVANCE", &guard);
            cmd.arg(expiry.map(|expiry| ("PX", expiry.as_millis().to_string())));
            match guard.send_fenced(cmd).await {
                Ok(Value::ServerError(error)) if line(&error).starts_with("ERR unknown command") => {
                    guard.detect_proxy().await?;
                    guard.data.lacks_module.store(true, Ordering::Relaxed);
                }
                Ok(Value::ServerError(error)) if error.code() == "NOPERM" => forbidden = Some(line(&error)),
                // The fence may be older than the server's module.
                Ok(Value::ServerError(error)) if error.code() == "WRONGTYPE" => {}
                // The error for an unknown command quotes the key, and redis-rs reads only errors in UTF-8.
                Err(failure) if failure.kind == FailureKind::NotUnderstood => guard.detect_proxy().await?,
                answer => return guard.data.result(answer).map(|_| Self::by_module(guard)),
            }
        }
        let advance = Guard { check: Check::Advance { expiry }, ..guard.clone() };
        match (advance.run(&[]).await, forbidden) {
            (Err(Error::Refused(why)), Some(forbidden)) => {
                Err(Error::Refused(format!("{forbidden}; as a script: {why}")))
            }
            (result, _) => result.map(|_| Self::by_script(guard)),
        }
    }

    /// `SET key value`, unless the fence has seen a higher token.
    ///
    /// # Errors
    /// [`Error::Fenced`] if the token is stale, and [`Error::Refused`] with the server's own error or if it cannot be reached:
    /// nothing was written. [`Error::Indeterminate`] if no answer came in time.
    pub async fn write(&self, key: impl ToRedisArgs, value: impl ToRedisArgs) -> Result<(), Error> {
        if self.needs_script {
            return self.call(redis::cmd("SET").arg(key).arg(value)).await.map(drop);
        }
        let mut cmd = with_token("FENCE.WRITE", &self.guard);
        cmd.arg(key).arg(value);
        self.send(cmd).await.map(drop)
    }

    /// Any data command with a key, unless the fence has seen a higher token. Returns the command's own answer.
    ///
    /// Use it also to read a value that a write depends on: after a failover, a plain `GET` can still read the old primary.
    ///
    /// # Errors
    /// As [`Self::write`].
    pub async fn call(&self, command: &Cmd) -> Result<Value, Error> {
        if self.needs_script {
            return Ok(self.guard.run(std::slice::from_ref(command)).await?.pop().unwrap_or(Value::Nil));
        }
        let mut cmd = with_token("FENCE.CALL", &self.guard);
        append(&mut cmd, command)?;
        self.send(cmd).await
    }

    /// Several commands in one step, unless the fence has seen a higher token.
    pub fn transaction(&self) -> Transaction {
        Transaction::new(Ok(self.guard.clone()))
    }

    /// Whether the token is still valid. It is after an expiry too, so before an effect elsewhere, renew the lease instead.
    ///
    /// # Errors
    /// [`Error::Fenced`] if it is not; otherwise as [`Self::write`].
    pub async fn check(&self) -> Result<(), Error> {
        if self.needs_script {
            return self.guard.run(&[]).await.map(drop);
        }
        self.send(with_token("FENCE.CHECK", &self.guard)).await.map(drop)
    }

    async fn send(&self, cmd: Cmd) -> Result<Value, Error> {
        self.guard.data.result(self.guard.send_fenced(cmd).await)
    }
}

/// A command of the module, with the guard's only fence and its token.
fn with_token(name: &str, guard: &Guard) -> Cmd {
    let mut cmd = redis::cmd(name);
    cmd.arg(guard.tokens.first());
    cmd
}
