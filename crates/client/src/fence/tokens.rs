//! Sends commands under fencing tokens, directly or through the Lua script that all libraries share
//! (docs/internals/protocol.md).

use std::collections::HashSet;
use std::slice;
use std::sync::atomic::Ordering;
use std::sync::{Arc, LazyLock};
use std::time::Duration;

use redis::{Arg, Cmd, Value};
use sha1_smol::Sha1;

use super::data::unconfirmed;
use crate::error::Error;
use crate::lease::lock::Lock;
use crate::transport::node::Node;
use crate::transport::request::{Kind, Limit, Request, Role};
use crate::transport::wire::{self, Answer, command_of, refusal};

const SCRIPT: &str = include_str!("transaction.lua");
static SCRIPT_SHA: LazyLock<String> = LazyLock::new(|| Sha1::from(SCRIPT).digest().to_string());

/// How long the server may be silent, unless the client has a `fence_timeout`.
const SILENCE_MAX: Duration = Duration::from_secs(5);

/// What the script does with its keys.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Check {
    Locks,
    Fences,
    /// Also creates the fences.
    Advance {
        expiry: Option<Duration>,
    },
    /// Returns the keys of the commands without running them.
    Keys,
    /// Refuses if the data key is on another shard than the fences.
    Find,
}

/// Tokens, and where they are checked.
#[derive(Clone, Debug)]
pub(crate) struct Tokens {
    pub(crate) data: Arc<Node>,
    pub(crate) check: Check,
    /// Each lock or fence with its token.
    pub(crate) pairs: Vec<(Arc<[u8]>, u64)>,
    /// The lock of the first token: once it is detached, nothing is sent.
    pub(crate) lock: Arc<Lock>,
    /// Whether that lock is known to be on the same primary.
    pub(crate) is_beside_lock: bool,
    /// A group's locks: once one is lost, nothing is sent.
    pub(crate) group: Vec<Arc<Lock>>,
}

/// One call of the script.
#[derive(Clone, Copy)]
struct Call<'c> {
    check: Check,
    data_keys: &'c [&'c [u8]],
    commands: &'c [Cmd],
    /// Whether the only command's reply must have the type that it would have outside a script.
    keeps_type: bool,
}

impl Tokens {
    /// Sends a `FENCE` command.
    pub(super) fn send_fenced(&self, cmd: Cmd) -> impl Future<Output = Answer> {
        self.send(cmd, Role::Fenced { lock: self.is_beside_lock.then(|| self.lock.request.lock.clone()) })
    }

    /// Sends `cmd` to the server that has the keys.
    fn send(&self, cmd: Cmd, role: Role) -> impl Future<Output = Answer> {
        let key = self.pairs.first().map(|(key, _)| &**key).unwrap_or_default();
        let limit =
            self.lock.client.config.fence_timeout.map_or_else(|| Limit::patient(SILENCE_MAX), Limit::strict);
        self.data.send(Request::new([cmd], Kind::Write(limit), limit.within).with_role(role), key)
    }

    /// Checks the tokens and runs `commands`, in one call of the script.
    pub(super) async fn run(&self, commands: &[Cmd]) -> Result<Vec<Value>, Error> {
        let replies = self.run_script(commands, false).await?;
        Ok(commands.iter().zip(replies).map(|(command, reply)| exact(command, reply)).collect())
    }

    /// As [`Self::run`] for one command, whose reply is the same as from `FENCE.CALL`.
    pub(super) async fn call(&self, command: &Cmd) -> Result<Value, Error> {
        let forms = self.run_script(slice::from_ref(command), true).await?.pop().unwrap_or(Value::Nil);
        Ok(exact(command, own_form(forms)?))
    }

    async fn run_script(&self, commands: &[Cmd], keeps_type: bool) -> Result<Vec<Value>, Error> {
        self.lock.lease.ensure_not_detached()?;
        self.group.iter().try_for_each(|lock| lock.lease.ensure_held())?;
        let call = Call { check: self.check, data_keys: &[], commands, keeps_type };
        // A proxy that shards by key sends a script to the shard of its first key, whichever keys it then uses.
        if matches!(self.check, Check::Fences) && !commands.is_empty() && !self.data.is_cluster() {
            if self.data.fencing.is_proxy.get() != Some(&true) {
                let answer = self.eval(Call { data_keys: &second_words(commands), ..call }).await?;
                // These errors mean that nothing ran, perhaps because a guessed key was wrong. Retry below without guessing.
                if !is_refused_with(&answer, &["NOPERM", "CROSSSLOT"]) {
                    return self.replies(answer);
                }
            }
            self.check_shards(commands).await?;
        }
        self.replies(self.eval(call).await?)
    }

    /// Detects, once, whether the server is a proxy. A proxy rejects a script without keys, because it cannot route it.
    pub(super) async fn detect_proxy(&self) -> Result<(), Error> {
        if self.data.fencing.is_proxy.get().is_some() || self.data.is_cluster() {
            return Ok(());
        }
        let answer = self.send(command_of(["EVAL", "return 1", "0"]), Role::Other).await;
        let is_proxy = refusal(&answer).is_some_and(|error| error.code() != "NOPERM");
        answer.map_err(|failure| self.data.not_carried_out(failure))?;
        self.data.fencing.is_proxy.get_or_init(|| is_proxy);
        Ok(())
    }

    /// An error unless all keys of `commands` are on the shard of the fences.
    async fn check_shards(&self, commands: &[Cmd]) -> Result<(), Error> {
        // These calls change no data, so a failure is never `Indeterminate`.
        let replies = |answer: Answer| match answer {
            Err(failure) => Err(self.data.not_carried_out(failure)),
            answer => self.replies(answer),
        };
        let keys = replies(
            self.eval(Call { check: Check::Keys, data_keys: &[], commands, keeps_type: false }).await?,
        )?;
        for key in keys.iter().filter_map(wire::bytes) {
            let answer = self
                .eval(Call { check: Check::Find, data_keys: &[key], commands: &[], keeps_type: false })
                .await?;
            if !is_refused_with(&answer, &["NOPERM"]) {
                replies(answer)?;
            }
        }
        Ok(())
    }

    fn replies(&self, answer: Answer) -> Result<Vec<Value>, Error> {
        if let Ok(Value::ServerError(error)) = &answer
            && error.code() == "PARTIAL"
        {
            let (_number, cause) = error.details().and_then(|text| text.split_once(' ')).unwrap_or_default();
            return Err(Error::Incomplete(cause.to_owned()));
        }
        match self.data.result(answer)? {
            Value::Array(replies) => Ok(replies),
            other => Err(unconfirmed(wire::not_understood(&other))),
        }
    }

    async fn eval(&self, call: Call<'_>) -> Result<Answer, Error> {
        let role = match call.check {
            Check::Keys | Check::Find => Role::Other,
            Check::Locks | Check::Fences | Check::Advance { .. } => {
                Role::Script { commands: call.commands.len() }
            }
        };
        if self.data.fencing.has_script.swap(true, Ordering::Relaxed) {
            let answer = self.send(self.command("EVALSHA", &SCRIPT_SHA, call)?, role.clone()).await;
            if !is_refused_with(&answer, &["NOSCRIPT"]) {
                return Ok(answer);
            }
        }
        Ok(self.send(self.command("EVAL", SCRIPT, call)?, role).await)
    }

    fn command(&self, eval: &str, script: &str, call: Call<'_>) -> Result<Cmd, Error> {
        let declared = Some(call.data_keys.len()).filter(|count| *count > 0).map(|count| count.to_string());
        let (mode, option) = match call.check {
            Check::Locks => (if call.keeps_type { "lock:call" } else { "lock" }, None),
            Check::Fences => (if call.keeps_type { "fence:call" } else { "fence" }, declared),
            Check::Advance { expiry } => ("advance", expiry.map(|expiry| expiry.as_millis().to_string())),
            Check::Keys => ("keys", None),
            Check::Find => ("find", declared),
        };
        let mut cmd = redis::cmd(eval);
        cmd.arg(script).arg(call.data_keys.len() + self.pairs.len()).arg(call.data_keys);
        for (key, _) in &self.pairs {
            cmd.arg(&**key);
        }
        cmd.arg(mode).arg(option.unwrap_or_default());
        for (_, token) in &self.pairs {
            cmd.arg(token);
        }
        for command in call.commands {
            append(cmd.arg(command.args_iter().len()), command)?;
        }
        Ok(cmd)
    }
}

/// Chooses from `[reply]` or `[for RESP2, for RESP3, sample]`. The sample's type shows the connection's protocol.
fn own_form(forms: Value) -> Result<Value, Error> {
    let Value::Array(mut forms) = forms else { return Err(unconfirmed(wire::not_understood(&forms))) };
    let is_resp3 = matches!(forms.get(2), Some(Value::Map(_) | Value::Double(_)));
    forms.truncate(if is_resp3 { 2 } else { 1 });
    Ok(forms.pop().unwrap_or(Value::Nil))
}

/// Lua has no exact integers from 2^53 on, so the script returns such a counter as digits.
fn exact(command: &Cmd, reply: Value) -> Value {
    const COUNTERS: [&[u8]; 5] = [b"INCR", b"INCRBY", b"DECR", b"DECRBY", b"HINCRBY"];
    let (Some(Arg::Simple(name)), Value::BulkString(digits)) = (command.args_iter().next(), &reply) else {
        return reply;
    };
    if !COUNTERS.iter().any(|counter| name.eq_ignore_ascii_case(counter)) {
        return reply;
    }
    str::from_utf8(digits).ok().and_then(|digits| digits.parse().ok()).map_or(reply, Value::Int)
}

fn is_refused_with(answer: &Answer, codes: &[&str]) -> bool {
    matches!(answer, Ok(Value::ServerError(error)) if codes.contains(&error.code()))
}

/// Guesses the commands' keys: the first argument of each, without duplicates.
fn second_words(commands: &[Cmd]) -> Vec<&[u8]> {
    let words = commands.iter().filter_map(|command| match command.args_iter().nth(1)? {
        Arg::Simple(word) => Some(word),
        _ => None,
    });
    let mut seen = HashSet::new();
    words.filter(|word| seen.insert(*word)).collect()
}

/// Appends the words of `command` to `cmd`.
pub(super) fn append(cmd: &mut Cmd, command: &Cmd) -> Result<(), Error> {
    for word in command.args_iter() {
        match word {
            Arg::Simple(word) => cmd.arg(word),
            Arg::Cursor => cmd.arg(0),
            _ => return Err(Error::Refused("a command with an argument of an unknown kind".into())),
        };
    }
    Ok(())
}
