//! Users of Redis 7.0 who have more rights than their rules say: there, categories skip the commands of modules.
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

/// A user who lacks an ACL category, but has commands of the module that belong to it.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct ExcessRights {
    /// The user's name. The user may be off, or have no keys.
    pub user: Vec<u8>,
    /// `@write` or `@admin`.
    pub category: &'static str,
    /// The names of those commands.
    pub commands: Vec<&'static str>,
}

/// A category that an operator may have taken from a user with `+@all`. `ACL DRYRUN` needs each command with its arguments.
struct Category {
    name: &'static str,
    /// Users get parts of a category back. So it counts as taken if most of these commands are, which are rare and have little
    /// else in common.
    samples: &'static [&'static str],
    /// The module's commands in it that a client can use.
    usable: &'static [&'static str],
    /// No client needs this one, so an operator who has taken it has chosen the user's commands.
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

/// How far a user gets with a command.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Access {
    CommandRefused,
    KeyRefused,
    Allowed,
}

/// The entries of one user follow each other.
pub(super) async fn excess(pool: &Pool, within: Duration) -> Result<Vec<ExcessRights>, NoAnswer> {
    let names: Vec<Vec<u8>> = ask(pool, "ACL USERS", within).await??;
    // Without the permission, the server logs one refusal, and not one for each user.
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

    /// A selector may give the category back for a few keys. Then the samples still get less far than the marker.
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
