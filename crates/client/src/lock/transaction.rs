//! Several commands under one check of the tokens, by the script that all libraries share.

use std::sync::atomic::Ordering;
use std::sync::{Arc, LazyLock};
use std::time::Duration;

use redis::{Arg, Cmd, Value};
use sha1_smol::Sha1;

use super::data::DataNode;
use super::lease::Lease;
use crate::error::Error;
use crate::transport::wire::{self, Answer, refusal};

const SCRIPT: &str = include_str!("transaction.lua");
static SCRIPT_SHA: LazyLock<String> = LazyLock::new(|| Sha1::from(SCRIPT).digest().to_string());

/// The script adds this to the error of any command but the first.
const AFTER_OTHERS: &str = "those before it have run";

/// What the script does with its keys.
#[derive(Clone, Copy, Debug)]
pub(super) enum Check {
    Locks,
    Fences,
    /// Also creates the fences.
    Advance {
        expiry: Option<Duration>,
    },
}

/// Tokens, and where they are checked.
#[derive(Clone, Debug)]
pub(super) struct Guard {
    pub(super) data: Arc<DataNode>,
    pub(super) check: Check,
    /// Each lock or fence with its token.
    pub(super) tokens: Vec<(Vec<u8>, u64)>,
    /// A group's leases: once one is lost, nothing is sent.
    pub(super) leases: Vec<Arc<Lease>>,
    pub(super) within: Duration,
}

impl Guard {
    /// Sends `cmd` to the server that has the keys.
    pub(super) async fn send(&self, cmd: Cmd) -> Answer {
        let key = self.tokens.first().map(|(key, _)| key.as_slice()).unwrap_or_default();
        self.data.node.send(cmd, key, self.within).await
    }

    /// Checks the tokens and runs `commands`, in one call of the script.
    pub(super) async fn run(&self, commands: &[Cmd]) -> Result<Vec<Value>, Error> {
        self.leases.iter().try_for_each(|lease| lease.ensure_held())?;
        match self.data.result(self.eval(commands).await?) {
            Ok(Value::Array(replies)) => Ok(replies),
            Ok(other) => Err(Error::Indeterminate(wire::not_understood(&other).text)),
            Err(Error::Refused(why) | Error::Fenced(why)) if why.contains(AFTER_OTHERS) => {
                Err(Error::Incomplete(why))
            }
            Err(error) => Err(error),
        }
    }

    async fn eval(&self, commands: &[Cmd]) -> Result<Answer, Error> {
        if self.data.has_script.swap(true, Ordering::Relaxed) {
            let answer = self.send(self.call("EVALSHA", &SCRIPT_SHA, commands)?).await;
            if refusal(&answer).is_none_or(|error| error.code() != "NOSCRIPT") {
                return Ok(answer);
            }
        }
        Ok(self.send(self.call("EVAL", SCRIPT, commands)?).await)
    }

    fn call(&self, eval: &str, script: &str, commands: &[Cmd]) -> Result<Cmd, Error> {
        let (mode, expiry) = match self.check {
            Check::Locks => ("lock", None),
            Check::Fences => ("fence", None),
            Check::Advance { expiry } => ("advance", expiry),
        };
        let mut cmd = redis::cmd(eval);
        cmd.arg(script).arg(self.tokens.len());
        for (key, _) in &self.tokens {
            cmd.arg(key);
        }
        cmd.arg(mode).arg(expiry.map(|expiry| expiry.as_millis().to_string()).unwrap_or_default());
        for (_, token) in &self.tokens {
            cmd.arg(token);
        }
        for command in commands {
            append(cmd.arg(command.args_iter().len()), command)?;
        }
        Ok(cmd)
    }
}

/// Appends the words of `command` to `cmd`.
pub(super) fn append(cmd: &mut Cmd, command: &Cmd) -> Result<(), Error> {
    for word in command.args_iter() {
        match word {
            Arg::Simple(word) => cmd.arg(word),
            Arg::Cursor => cmd.arg(0),
            _ => return Err(Error::Refused("a command with an argument of an unknown kind".to_owned())),
        };
    }
    Ok(())
}

/// Commands that run in one step if every token is valid. In a cluster, all keys need the same part in braces.
#[derive(Debug)]
#[must_use = "nothing is sent before `commit`"]
pub struct Transaction {
    guard: Result<Guard, Error>,
    commands: Vec<Cmd>,
}

impl Transaction {
    pub(super) const fn new(guard: Result<Guard, Error>) -> Self {
        Self { guard, commands: Vec::new() }
    }

    /// Adds a command.
    pub fn call(mut self, command: &Cmd) -> Self {
        self.commands.push(command.clone());
        self
    }

    /// Checks the tokens and runs the commands, in one round trip. Returns their replies.
    ///
    /// # Errors
    /// Nothing was written after [`Error::Fenced`], [`Error::Lost`], [`Error::Refused`] and [`Error::Config`] (a quorum holds
    /// no data). As in `MULTI`, a command's own error undoes none before it: that is [`Error::Incomplete`].
    /// [`Error::Indeterminate`] if no answer came in time; the transaction is not sent again.
    pub async fn commit(self) -> Result<Vec<Value>, Error> {
        self.guard?.run(&self.commands).await
    }
}
