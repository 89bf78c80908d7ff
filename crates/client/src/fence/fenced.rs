//! Writes that the server rejects once a later holder has the lock.

use std::sync::atomic::Ordering;
use std::time::Duration;

use lockfence_quorum::{CauseKind, FailureKind};
use redis::{Cmd, FromRedisValue, ToRedisArgs, Value};

use super::tokens::{Check, Tokens, append};
use super::transaction::Transaction;
use crate::cause::Cause;
use crate::error::Error;
use crate::transport::wire::{empty_command, failure, line};

/// A handle for reads and writes that the server rejects if your fencing token is stale.
///
/// It is cheap to clone, and connects and reconnects automatically. By default, a command [times
/// out](crate::Builder::fence_timeout) once the server has been silent for 5 s.
///
/// If the fence's key is deleted, commands return [`Error::Fenced`]. If you still hold the lock, call
/// [`Held::fence`](crate::Held::fence) again.
#[derive(Clone, Debug)]
pub struct Fenced {
    pub(crate) tokens: Tokens,
    /// Whether even single commands use the Lua script: there are several fences, or the module cannot be used for this one.
    needs_script: bool,
}

impl Fenced {
    pub(crate) const fn by_module(tokens: Tokens) -> Self {
        Self { tokens, needs_script: false }
    }

    pub(crate) const fn by_script(tokens: Tokens) -> Self {
        Self { tokens, needs_script: true }
    }

    /// Advances one fence to its token: from now on, the server rejects lower ones.
    pub(crate) async fn advance(tokens: Tokens, expiry: Option<Duration>) -> Result<Self, Error> {
        let mut forbidden = None;
        if !tokens.data.fencing.lacks_module.load(Ordering::Relaxed) {
            let mut cmd = with_token("FENCE.ADVANCE", &tokens);
            cmd.arg(expiry.map(|expiry| ("PX", expiry.as_millis().to_string())));
            match tokens.send_fenced(cmd).await {
                Ok(Value::ServerError(error)) if failure(&error).is(CauseKind::UnknownCommand) => {
                    tokens.detect_proxy().await?;
                    tokens.data.fencing.lacks_module.store(true, Ordering::Relaxed);
                }
                Ok(Value::ServerError(error)) if error.code() == "NOPERM" => forbidden = Some(line(&error)),
                // The script may have created this fence before the module was loaded, so fall back to the script.
                Ok(Value::ServerError(error)) if error.code() == "WRONGTYPE" => {}
                // The error for an unknown command quotes the key, and redis-rs reads only errors in UTF-8.
                Err(failure) if failure.kind == FailureKind::NotUnderstood => tokens.detect_proxy().await?,
                answer => return tokens.data.result(answer).map(|_| Self::by_module(tokens)),
            }
        }
        let advance = Tokens { check: Check::Advance { expiry }, ..tokens.clone() };
        match (advance.run(&[]).await, forbidden) {
            (Err(Error::Refused(why)), Some(forbidden)) => {
                Err(Error::Refused(Cause { text: format!("{forbidden}; as a script: {why}"), ..why }))
            }
            (result, _) => result.map(|_| Self::by_script(tokens)),
        }
    }

    /// Sets `key` to `value`, unless the server rejects your fencing token as stale. This is a fenced `SET`.
    ///
    /// # Errors
    /// Nothing was written after these errors:
    /// * [`Error::Fenced`]: the token is stale, so stop working.
    /// * [`Error::Lost`]: this handle belongs to a group that has lost one of its locks, so stop working.
    /// * [`Error::Refused`]: the server is unreachable, or rejected the command for another reason, or `key` or `value` is not
    ///   exactly one argument. Serialize a list before you write it.
    ///
    /// After [`Error::Indeterminate`], the write may or may not have run. It is safe to repeat the same `SET`. Before you repeat
    /// a command that is not idempotent, such as an `INCR` sent with [`Self::call`], release the lock and acquire it again. Then
    /// read the data through the fence to see whether the command ran.
    pub async fn write(&self, key: impl ToRedisArgs, value: impl ToRedisArgs) -> Result<(), Error> {
        self.set(key, value, None).await
    }

    /// Like [`Self::write`], but the key expires after `expiry`, which must be at least 1 ms.
    ///
    /// # Errors
    /// See [`Self::write`].
    pub async fn write_with_expiry(
        &self,
        key: impl ToRedisArgs,
        value: impl ToRedisArgs,
        expiry: Duration,
    ) -> Result<(), Error> {
        self.set(key, value, Some(expiry)).await
    }

    async fn set(
        &self,
        key: impl ToRedisArgs,
        value: impl ToRedisArgs,
        expiry: Option<Duration>,
    ) -> Result<(), Error> {
        let mut cmd =
            if self.needs_script { redis::cmd("SET") } else { with_token("FENCE.WRITE", &self.tokens) };
        add_one(&mut cmd, "key", key)?;
        add_one(&mut cmd, "value", value)?;
        cmd.arg(expiry.map(|expiry| ("PX", expiry.as_millis().to_string())));
        if self.needs_script {
            return self.tokens.run(&[cmd]).await.map(drop);
        }
        self.send(cmd).await.map(drop)
    }

    /// Returns the value of `key`, unless the server rejects your fencing token as stale. This is a fenced `GET`.
    ///
    /// Use this for any read that a later write depends on. Ask for an `Option` if the key may not exist:
    ///
    /// ```no_run
    /// # async fn example(fenced: lockfence_client::Fenced) -> Result<(), lockfence_client::Error> {
    /// let balance = fenced.read::<Option<i64>>("balance").await?.unwrap_or(0);
    /// fenced.write("balance", balance + 30).await
    /// # }
    /// ```
    ///
    /// # Errors
    /// See [`Self::query`].
    pub async fn read<T: FromRedisValue>(&self, key: impl ToRedisArgs) -> Result<T, Error> {
        self.query(redis::cmd("GET").arg(key)).await
    }

    /// Like [`Self::call`], but converts the reply.
    ///
    /// # Errors
    /// [`Error::UnexpectedReply`] if the command has run, but its reply does not convert to `T`. See [`Self::call`] for the
    /// other errors.
    pub async fn query<T: FromRedisValue>(&self, command: &Cmd) -> Result<T, Error> {
        T::from_redis_value(self.call(command).await?)
            .map_err(|error| Error::UnexpectedReply(error.to_string()))
    }

    /// Runs a data command, such as `GET` or `HSET`, if the token is still valid, and returns its reply.
    ///
    /// Use this for any read that a later write depends on. After a failover, a plain `GET` can still reach the old primary.
    ///
    /// # Errors
    /// [`Error::Fenced`] if the token is stale, and [`Error::Indeterminate`] if the command may or may not have run. See
    /// [`Self::write`] for the other errors.
    pub async fn call(&self, command: &Cmd) -> Result<Value, Error> {
        if self.needs_script {
            return self.tokens.call(command).await;
        }
        let mut cmd = with_token("FENCE.CALL", &self.tokens);
        append(&mut cmd, command)?;
        self.send(cmd).await
    }

    /// Starts a transaction. Its commands run only if the token is still valid when you commit.
    pub fn transaction(&self) -> Transaction {
        Transaction::new(Ok(self.tokens.clone()))
    }

    /// Asks the server whether the token is still valid.
    ///
    /// This can succeed after the lease has expired, so call [`extend`](crate::Held::extend) instead before an external side
    /// effect such as sending an email.
    ///
    /// # Errors
    /// [`Error::Fenced`] if the token is stale. See [`Self::write`] for the other errors.
    pub async fn check(&self) -> Result<(), Error> {
        if self.needs_script {
            return self.tokens.run(&[]).await.map(drop);
        }
        self.send(with_token("FENCE.CHECK", &self.tokens)).await.map(drop)
    }

    async fn send(&self, cmd: Cmd) -> Result<Value, Error> {
        self.tokens.lock.lease.ensure_not_detached()?;
        self.tokens.data.result(self.tokens.send_fenced(cmd).await)
    }
}

/// redis-rs makes several arguments of a list or a tuple, and `SET` would take the extra ones for its options.
fn add_one(cmd: &mut Cmd, what: &str, argument: impl ToRedisArgs) -> Result<(), Error> {
    let before = cmd.args_iter().len();
    match cmd.arg(argument).args_iter().len() - before {
        1 => Ok(()),
        count => Err(Error::Refused(format!(
            "a write's {what} must be one argument, not {count}: serialize a list, and use write_with_expiry for an expiry"
        ).into())),
    }
}

/// A command of the module, with the only fence and its token.
fn with_token(name: &str, tokens: &Tokens) -> Cmd {
    let mut cmd = empty_command();
    cmd.arg(name).arg(tokens.pairs.first().map(|(key, token)| (&**key, token)));
    cmd
}
