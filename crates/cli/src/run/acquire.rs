//! Asks for the lock.

use std::os::unix::ffi::OsStrExt as _;
use std::pin::pin;

use lockfence_client::{Error, Held, Lockfence, Options, Owner, Wait};
use tokio::time::{Instant, timeout};

use super::messages::{SILENCE, say};
use crate::args::{Run, Servers};
use crate::failure::Failure;
use crate::text;

pub(super) fn client(servers: &Servers, args: &Run) -> Result<Lockfence, Failure> {
    let mut builder = servers.builder()?.ttl(args.ttl);
    if let Some(name) = &args.name {
        builder = builder.name(name);
    }
    if let Some(timeout) = servers.node_timeout {
        builder = builder.node_timeout(timeout);
    }
    if let Some(replicas) = args.min_replicas {
        builder = builder.min_replicas(replicas);
    }
    if args.fsync {
        builder = builder.fsync();
    }
    Ok(builder.build()?)
}

fn options(args: &Run, wait: Wait) -> Options {
    let options = match wait {
        Wait::No => Options::try_once(),
        Wait::UpTo(time) => Options::wait_up_to(time),
        Wait::Forever => Options::wait_forever(),
    };
    let options = args.hold_at_least.map_or(options, |time| options.hold_at_least(time));
    match args.limit {
        _ if args.shared => options.shared(),
        Some(limit) => options.limit(limit),
        None => options,
    }
}

/// Asks once without waiting first. That answer says why lockfence waits, and stands if the wait is too short for another.
pub(super) async fn acquire(client: &Lockfence, args: &Run) -> Result<Held, Error> {
    let ask = |wait| client.acquire(args.lock.as_bytes(), options(args, wait));
    let begin = Instant::now();
    let first = match ask(Wait::No).await {
        Err(error @ (Error::Held { .. } | Error::NoQuorum(_) | Error::Indeterminate(_))) if !args.no_wait => {
            error
        }
        decided => return decided,
    };
    let rest = match args.wait {
        Wait::UpTo(time) => Wait::UpTo(time.checked_sub(begin.elapsed()).ok_or_else(|| first.clone())?),
        unlimited => unlimited,
    };
    let mut waiting = pin!(ask(rest));
    match timeout(SILENCE, &mut waiting).await {
        Ok(Err(Error::NoQuorum(_) | Error::Indeterminate(_))) => return Err(first),
        Ok(decided) => return decided,
        Err(_still_waiting) => {}
    }
    match first {
        _ if args.quiet => {}
        Error::Held { by, .. } => say(args, &format!("{}: waiting", held_by(by.as_ref()))),
        outage => say(args, &format!("is not available yet: {}", Failure::from(outage))),
    }
    waiting.await
}

pub(super) fn not_acquired(error: Error, args: &Run) -> Result<u8, Failure> {
    let (Error::Held { by, .. } | Error::TimedOut { by }) = &error else { return Err(error.into()) };
    if !args.quiet {
        say(args, &held_by(by.as_ref()));
    }
    Ok(args.conflict_exit_code)
}

fn held_by(owner: Option<&Owner>) -> String {
    let holder = owner.map_or_else(|| "another client".to_owned(), text::holder);
    format!("is held by {}", text::one_line(holder))
}
