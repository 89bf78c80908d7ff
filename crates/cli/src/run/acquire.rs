//! Asks for the lock.

use std::os::unix::ffi::OsStrExt as _;
use std::pin::pin;
use std::process;

use lockfence_client::{Error, Held, Lockfence, Options, Owner, Wait};
use tokio::time::{Instant, timeout_at};

use super::messages::{SILENCE, say};
use crate::args::{Run, Servers};
use crate::failure::Failure;
use crate::text;

pub(super) fn client(servers: &Servers, args: &Run) -> Result<Lockfence, Failure> {
    let mut builder = servers.builder()?.ttl(args.ttl).name(own_name(args));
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

fn own_name(args: &Run) -> String {
    let host = || nix::unistd::gethostname().unwrap_or_default().to_string_lossy().into_owned();
    args.name.clone().unwrap_or_else(|| format!("{}:{}", host(), process::id()))
}

fn options(args: &Run, wait: Wait) -> Options {
    let options = match wait {
        Wait::No => Options::try_once(),
        Wait::UpTo(time) => Options::wait_up_to(time),
        Wait::Forever => Options::wait_forever(),
    };
    match args.limit {
        _ if args.shared => options.shared(),
        Some(limit) => options.limit(limit),
        None => options,
    }
}

/// Before a long wait it asks once without waiting, so that it can say why it waits.
pub(super) async fn acquire(client: &Lockfence, args: &Run) -> Result<Held, Error> {
    let ask = |wait| client.acquire(args.lock.as_bytes(), options(args, wait));
    if args.no_wait {
        return ask(Wait::No).await;
    }
    if args.quiet || matches!(args.wait, Wait::UpTo(time) if time <= SILENCE) {
        return ask(args.wait).await;
    }
    let begin = Instant::now();
    let why = match ask(Wait::No).await {
        Err(Error::Held { by, .. }) => format!("{}: waiting", held_by(by.as_ref())),
        Err(error @ (Error::NoQuorum(_) | Error::Indeterminate(_))) => {
            format!("is not available yet: {}", Failure::from(error))
        }
        decided => return decided,
    };
    let mut waiting = pin!(ask(match args.wait {
        Wait::UpTo(time) => Wait::UpTo(time.saturating_sub(begin.elapsed())),
        unlimited => unlimited,
    }));
    if let Ok(decided) = timeout_at(begin + SILENCE, &mut waiting).await {
        return decided;
    }
    say(args, &why);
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
