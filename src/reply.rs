//! Replies to clients: errors, and the result of a request for a lock.

use lockfence_core::error::Refusal;
use lockfence_core::queue::{Contention, Grant, Outcome};

use crate::ffi::Ctx;
use crate::state;

const WRONG_TYPE: &str = "WRONGTYPE Operation against a key holding the wrong kind of value";
const READ_ONLY: &str = "READONLY You can't write against a read only replica.";
const LOCK_LOST: &str = "LOCKLOST the lock's key was deleted, replaced or moved while this request waited";
const DEMOTED: &str = "UNBLOCKED force unblock from blocking operation, instance state changed to replica";
pub(crate) const UNCONFIRMED: &str = "UNCONFIRMED the replicas have not confirmed this command in time, so it may or may \
                                      not have run (lockfence.replica-wait-ms)";

/// Why a command was not carried out.
#[derive(Debug)]
pub(crate) enum Failure {
    /// The core refused it.
    Refused(Refusal),
    /// Data of another type is stored at the key.
    WrongType,
    /// This server is a replica.
    ReadOnly,
    /// Another error line.
    Line(String),
}

impl From<Refusal> for Failure {
    fn from(refusal: Refusal) -> Self {
        Self::Refused(refusal)
    }
}

impl From<String> for Failure {
    fn from(line: String) -> Self {
        Self::Line(line)
    }
}

impl Failure {
    /// The whole error line. `key` is the lock or fence that the command named.
    pub(crate) fn line(&self, key: &[u8]) -> String {
        match self {
            Self::Refused(refusal) => refusal.line(key),
            Self::WrongType => WRONG_TYPE.to_owned(),
            Self::ReadOnly => READ_ONLY.to_owned(),
            Self::Line(line) => line.clone(),
        }
    }
}

/// The value of a field in a reply.
pub(crate) enum Field<'a> {
    Null,
    Number(u64),
    Text(&'a [u8]),
}

impl From<u64> for Field<'_> {
    fn from(number: u64) -> Self {
        Self::Number(number)
    }
}

impl<'a> From<&'a [u8]> for Field<'a> {
    fn from(text: &'a [u8]) -> Self {
        Self::Text(text)
    }
}

impl<'a> From<&'a str> for Field<'a> {
    fn from(text: &'a str) -> Self {
        Self::Text(text.as_bytes())
    }
}

impl<'a, T: Into<Field<'a>>> From<Option<T>> for Field<'a> {
    fn from(value: Option<T>) -> Self {
        value.map_or(Self::Null, Into::into)
    }
}

/// Replies with a map of these fields.
pub(crate) fn map(ctx: Ctx, fields: &[(&str, Field<'_>)]) {
    begin_map(ctx, fields, 0);
}

/// Begins a map with these fields. The caller replies with `more` others.
pub(crate) fn begin_map(ctx: Ctx, fields: &[(&str, Field<'_>)], more: usize) {
    ctx.reply_map(fields.len() + more);
    self::fields(ctx, fields);
}

/// Replies with further fields of a map.
pub(crate) fn fields(ctx: Ctx, fields: &[(&str, Field<'_>)]) {
    for (name, value) in fields {
        ctx.reply_bytes(name.as_bytes());
        match value {
            Field::Null => ctx.reply_null(),
            Field::Number(number) => ctx.reply_number(*number),
            Field::Text(text) => ctx.reply_bytes(text),
        }
    }
}

/// The `defer` field, which ends a map reply if replies wait for the replicas. It tells libraries that `DEFER` is worth using.
pub(crate) fn defer_field() -> &'static [(&'static str, Field<'static>)] {
    if state::with(|state| state.replica_wait.is_on) { &[("defer", Field::Number(1))] } else { &[] }
}

fn info_map(ctx: Ctx, info: &[(&str, Field<'_>)], optional: &[(&str, Field<'_>)]) {
    let last = defer_field();
    begin_map(ctx, info, optional.len() + last.len());
    fields(ctx, optional);
    fields(ctx, last);
}

/// Replies how a request for the lock `key` ended.
pub(crate) fn outcome(ctx: Ctx, outcome: &Outcome, with_info: bool, key: &[u8]) {
    match outcome {
        Outcome::Granted(grant) => granted(ctx, *grant, with_info),
        Outcome::NotGranted(contention) => not_granted(ctx, contention, with_info),
        Outcome::Refused(refusal) => ctx.reply_error(&refusal.line(key)),
        Outcome::LockLost => ctx.reply_error(LOCK_LOST),
        Outcome::Demoted => ctx.reply_error(DEMOTED),
        Outcome::Unconfirmed => ctx.reply_error(UNCONFIRMED),
    }
}

/// Replies that a lock was granted.
pub(crate) fn granted(ctx: Ctx, grant: Grant, with_info: bool) {
    if !with_info {
        return ctx.reply_number(grant.token.get());
    }
    let info = [
        ("granted", 1.into()),
        ("token", grant.token.get().into()),
        ("ttl-ms", grant.ttl_ms.into()),
        ("renewed", u64::from(grant.renewed).into()),
    ];
    let available = grant.available.map(|slots| ("available", Field::Number(slots.into())));
    info_map(ctx, &info, available.as_slice());
}

/// Replies that the lock was not granted; with WITHINFO also who holds it.
pub(crate) fn not_granted(ctx: Ctx, contention: &Contention, with_info: bool) {
    if !with_info {
        return ctx.reply_null();
    }
    info_map(
        ctx,
        &[
            ("granted", 0.into()),
            ("ttl-ms", contention.ttl_ms.into()),
            ("owner", contention.owner.as_deref().into()),
            ("waiters", (contention.waiters as u64).into()),
        ],
        &[],
    );
}
