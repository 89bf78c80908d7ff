//! A `run` inside a `run` of the same lock waits for a holder that waits for it.

use std::convert::Infallible;
use std::os::unix::ffi::OsStrExt as _;
use std::{env, future, str};

use lockfence_client::Error;
use lockfence_client::admin::Admin;

use super::messages::say;
use super::processes;
use crate::args::Run;
use crate::locks::{self, Lease, State};

/// Says so also with `--quiet`, because the wait may never end.
pub(super) async fn say_if_it_holds(refusal: &Error, admin: &Admin, args: &Run) -> Infallible {
    if matches!(refusal, Error::Held { .. }) && holds(admin, args).await {
        say(
            args,
            "is held by the lockfence run that started this one, and is not reentrant: waiting for its own parent",
        );
    }
    future::pending().await
}

/// The variables may be left from a parent that has ended, or that uses other servers. So the servers decide.
async fn holds(admin: &Admin, args: &Run) -> bool {
    const ALL_HOLDERS: u64 = 0;
    let tokens = inherited_tokens(args.lock.as_bytes());
    if tokens.is_empty() {
        return false;
    }
    let answers = admin.look(args.lock.as_bytes(), ALL_HOLDERS).await;
    let lock = locks::one(args.lock.as_bytes(), &answers);
    // A server that granted the lease late has another token for it.
    let is_of_parent = |lease: &&Lease| {
        let mut holders = locks::answered(&answers).flatten().flat_map(|state| &state.holder_list);
        holders.any(|holder| holder.owner == *lease.owner && tokens.contains(&holder.token))
    };
    // With a limit, any other holder can make room.
    lock.state == State::Held
        && lock.leases.iter().filter(is_of_parent).count() >= args.limit.unwrap_or(1) as usize
}

/// The tokens of this lock in this process's environment, and in those above it: a `run` in between replaces the variables.
fn inherited_tokens(lock: &[u8]) -> Vec<u64> {
    let own =
        env::vars_os().map(|(name, value)| [name.as_bytes(), b"=", value.as_bytes()].concat()).collect();
    let token = |variables: Vec<Vec<u8>>| {
        let value = |name: &[u8]| variables.iter().find_map(|variable| variable.strip_prefix(name));
        value(b"LOCKFENCE_LOCK=").filter(|name| *name == lock)?;
        str::from_utf8(value(b"LOCKFENCE_TOKEN=")?).ok()?.parse().ok()
    };
    processes::environments_above().chain([own]).filter_map(token).collect()
}
