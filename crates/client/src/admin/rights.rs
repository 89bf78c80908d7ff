//! Finds users with unintended permissions on Redis 7.0, where ACL categories do not cover module commands.
//!
//! This never asks for a user's rules. Redis 7.0 needs milliseconds to describe each user, and can crash in doing so.

use std::time::Duration;

use futures_util::future::try_join_all;
use redis::Value;

use super::ask::{answered, ask};
use super::state::NoAnswer;
use crate::transport::pool::Pool;
use crate::transport::request::Request;
use crate::transport::wire::bytes;

/// How many users a server is asked about at once. It serves its other clients in between.
const AT_ONCE: usize = 64;

/// A user who is denied an ACL category, but can still run module commands that belong to it.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct ExcessRights {
    /// The user's name. The user may be disabled, or have no key permissions.
    pub user: Vec<u8>,
    /// The denied category: `@write` or `@admin`.
    pub category: &'static str,
    /// The module commands in that category that the user can still run.
    pub commands: Vec<&'static str>,
}

/// A category that may have been revoked from a user with `+@all`. Commands include arguments, which `ACL DRYRUN` requires.
struct Category {
    name: &'static str,
    /// Rare, unrelated commands in the category. It counts as revoked if most are denied, since a few may have been granted
    /// again.
    samples: &'static [&'static str],
    /// The module's commands in it that a client can use.
    usable: &'static [&'static str],
    /// An internal command that no client needs. If it is denied, the operator has already restricted the module's commands.
    marker: &'static str,
    /// The module's other internal commands in it.
    internal: &'static [&'static str],
}

const CATEGORIES: [Category; 2] = [
    Category {
        name: "@write",
        samples: &[
            "psetex key 1 value",
            "lpushx key value",
            "smove key key member",
            "hincrbyfloat key field 1",
            "zremrangebylex key - +",
            "xsetid key 1",
            "bitop not key key",
            "pfmerge key key",
            "geosearchstore key key frommember member byradius 1 m",
            "move key 1",
            "function restore payload",
        ],
        usable: &[
            "lock.acquire key owner 1",
            "lock.extend key owner 1",
            "lock.release key owner",
            "lock.break key",
            "fence.write key 1 key value",
            "fence.call key 1 get key",
            "fence.advance key 1",
            "lf.handover key",
            "lf.resume",
        ],
        marker: "lf.log key changes",
        internal: &["lf.incomplete"],
    },
    Category {
        name: "@admin",
        samples: &[
            "bgrewriteaof",
            "failover",
            "lastsave",
            "pfselftest",
            "acl deluser user",
            "client no-evict on",
            "cluster bumpepoch",
            "latency graph event",
            "slowlog reset",
        ],
        usable: &["lock.break key", "lock.log", "lf.handover key", "lf.resume"],
        marker: "lf.run",
        internal: &["lf.probe", "lf.incomplete"],
    },
];

/// The result of `ACL DRYRUN`, ordered from least to most access.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Access {
    CommandRefused,
    KeyRefused,
    Allowed,
}

/// Returns the excess permissions of all users, grouped by user.
pub(super) async fn excess(pool: &Pool, within: Duration) -> Result<Vec<ExcessRights>, NoAnswer> {
    let names: Vec<Vec<u8>> = ask(pool, "ACL USERS", within).await??;
    // Probe once first, so that a missing `ACL DRYRUN` permission logs one denial instead of one per user.
    User { name: b"default", pool, within }.access("ping").await?;
    let mut found = Vec::new();
    for names in names.chunks(AT_ONCE) {
        let mut questions = Vec::new();
        for name in names {
            questions.extend(CATEGORIES.iter().map(|category| User { name, pool, within }.excess(category)));
        }
        found.extend(try_join_all(questions).await?.into_iter().flatten());
    }
    Ok(found)
}

#[derive(Clone, Copy)]
struct User<'a> {
    name: &'a [u8],
    pool: &'a Pool,
    within: Duration,
}

impl User<'_> {
    async fn excess(self, category: &Category) -> Result<Option<ExcessRights>, NoAnswer> {
        if !self.lacks_all_but_modules(category).await? {
            return Ok(None);
        }
        let mut commands = self.granted(category.usable).await?;
        if commands.is_empty() {
            return Ok(None);
        }
        commands.extend(self.granted(&[&[category.marker], category.internal].concat()).await?);
        Ok(Some(ExcessRights { user: self.name.to_vec(), category: category.name, commands }))
    }

    /// Whether most samples have less access than the marker. That holds even if a selector grants the category for a few keys.
    async fn lacks_all_but_modules(self, category: &Category) -> Result<bool, NoAnswer> {
        let marker = self.access(category.marker).await?;
        let Some(marker) = marker.filter(|access| *access > Access::CommandRefused) else { return Ok(false) };
        let mut kept = 0;
        for sample in category.samples {
            kept += usize::from(self.access(sample).await?.is_none_or(|access| access >= marker));
            if kept > category.samples.len() / 2 {
                return Ok(false);
            }
        }
        Ok(true)
    }

    /// The names of those commands that the user has.
    async fn granted(self, commands: &[&'static str]) -> Result<Vec<&'static str>, NoAnswer> {
        let mut names = Vec::new();
        for command in commands {
            if self.access(command).await? > Some(Access::CommandRefused) {
                names.extend(command.split(' ').next());
            }
        }
        Ok(names)
    }

    /// `None` if the command is renamed, or the user was deleted meanwhile.
    async fn access(self, command: &str) -> Result<Option<Access>, NoAnswer> {
        let words =
            [b"ACL", &b"DRYRUN"[..], self.name].into_iter().chain(command.split(' ').map(str::as_bytes));
        let request = Request::plain(words, self.within);
        match answered(self.pool.send(&request).await) {
            Ok(Value::Okay) => Ok(Some(Access::Allowed)),
            Ok(why) if bytes(&why).is_some_and(|why| why.ends_with(b" key")) => Ok(Some(Access::KeyRefused)),
            Ok(_) => Ok(Some(Access::CommandRefused)),
            Err(no) if no.cause.contains("' not found") => Ok(None),
            Err(no) => Err(no),
        }
    }
}
