//! `lockfence run`

use std::convert::Infallible;
use std::ffi::OsString;
use std::os::unix::ffi::OsStrExt as _;
use std::process;
use std::time::Duration;

use lockfence_client::{Error, Held, Lockfence, Options, Released};
use tokio::task::spawn_blocking;
use tokio::time::{sleep, timeout};

use crate::args::{Run, Servers};
use crate::failure::{Failure, LOST};
use crate::signals::{self, Signals};
use crate::work::Work;
use crate::{locks, text};

/// After this time a person wants to know why nothing happens.
const SILENCE: Duration = Duration::from_secs(1);
/// How often to compare the lease with the clock. Timers stop while the machine is suspended, leases do not.
const CHECK: Duration = Duration::from_secs(1);
/// How long to wait for servers that have not answered a RELEASE when a majority has.
const LAST_SERVERS: Duration = Duration::from_millis(50);
/// How long to wait for them if the lock was not acquired, or no majority has answered.
const RELEASE: Duration = Duration::from_millis(250);

pub(crate) async fn run(servers: &Servers, args: &Run) -> Result<u8, Failure> {
    let mut signals = Signals::listen()?;
    let client = client(servers, args)?;
    let name = args.lock.as_bytes();
    let asked = tokio::select! {
        biased;
        received = signals.next() => Err(received.signal),
        asked = client.acquire(name, options(args)) => Ok(asked),
        never = say_why_it_waits(&client, args) => match never {},
    };
    let held = match asked {
        Ok(Ok(held)) => held,
        Ok(Err(error)) => {
            client.settled(RELEASE).await;
            return not_acquired(error, args);
        }
        Err(signal) => {
            client.settled(RELEASE).await;
            return Ok(signals::exit_code(signal as i32));
        }
    };
    let mut work = match start(&held, args) {
        Ok(work) => work,
        Err(failure) => {
            release(held, &client).await;
            return Err(failure);
        }
    };
    let outcome = supervise(&mut work, &held, args, &mut signals).await;
    let (was_held, loss) = (held.is_held(), held.loss());
    let released = release(held, &client).await;
    let code = outcome?;
    if !was_held || released == Released::NotHeld {
        work.stop(args.grace).await;
        let why = loss.map_or_else(String::new, |why| format!(": {why}"));
        return Err(lost(args, &format!("was lost before the command ended{why}")));
    }
    if released == Released::Unconfirmed {
        say(args, "was not released for certain: it becomes free when its ttl expires at the latest");
    }
    Ok(code)
}

fn start(held: &Held, args: &Run) -> Result<Work, Failure> {
    // lockfence may have stalled since it acquired the lock.
    if !held.is_held() {
        return Err(lost(args, "was lost before the command began"));
    }
    let variables = [
        ("LOCKFENCE_LOCK", args.lock.clone()),
        ("LOCKFENCE_TOKEN", OsString::from(held.token().to_string())),
    ];
    Work::start(&args.command, variables)
}

/// Returns the command's exit code, or stops the work if it may not go on.
async fn supervise(work: &mut Work, held: &Held, args: &Run, signals: &mut Signals) -> Result<u8, Failure> {
    let what = tokio::select! {
        biased;
        code = ended(work, args, signals) => return Ok(code),
        () = losing(held, margin(args, args.ttl)) => {
            let why = timeout(held.remaining().saturating_add(CHECK), held.lost());
            let (why, ()) = tokio::join!(why, work.stop(args.grace));
            let why = why.map_or_else(|_| "it could not be renewed".to_owned(), |why| why.to_string());
            format!("was lost, and the command was stopped: {why}")
        }
    };
    // Processes that cannot be killed keep the lock, as long as the servers renew it.
    tokio::select! {
        _ = ended(work, args, signals) => {}
        () = losing(held, Duration::ZERO) => {}
    }
    Err(lost(args, &what))
}

async fn ended(work: &mut Work, args: &Run, signals: &mut Signals) -> u8 {
    let code = work.command_ended(signals).await;
    if timeout(SILENCE, work.rest_ended(signals)).await.is_err() {
        let rest: Vec<String> = work.rest().iter().map(ToString::to_string).collect();
        if !args.quiet && !rest.is_empty() {
            let message =
                about(args, &format!("is kept until these processes have ended: {}", rest.join(" ")));
            // A full pipe must not keep lockfence from stopping them.
            spawn_blocking(move || text::say(&message));
        }
        work.rest_ended(signals).await;
    }
    code
}

async fn release(held: Held, client: &Lockfence) -> Released {
    let released = held.release().await;
    client.settled(if released == Released::Ended { LAST_SERVERS } else { RELEASE }).await;
    released
}

/// How long before the end of `time` the command gets TERM, so that it has ended by then.
fn margin(args: &Run, time: Duration) -> Duration {
    args.grace.min(time / 3)
}

/// Waits until the lock is lost, or expires within `margin` because no server renews it.
async fn losing(held: &Held, margin: Duration) {
    let expiring = async {
        while let Some(left) = held.remaining().checked_sub(margin).filter(|left| !left.is_zero()) {
            sleep(left.min(CHECK)).await;
        }
    };
    tokio::select! {
        _ = held.lost() => {}
        () = expiring => {}
    }
}

fn client(servers: &Servers, args: &Run) -> Result<Lockfence, Failure> {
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

fn options(args: &Run) -> Options {
    let options = match args.wait {
        _ if args.no_wait => Options::try_once(),
        Some(time) => Options::wait_up_to(time),
        None => Options::wait_forever(),
    };
    match args.limit {
        _ if args.shared => options.shared(),
        Some(limit) => options.limit(limit),
        None => options,
    }
}

async fn say_why_it_waits(client: &Lockfence, args: &Run) -> Infallible {
    if args.quiet {
        return std::future::pending().await;
    }
    sleep(SILENCE).await;
    match locks::look(&client.admin().within(SILENCE), args.lock.as_bytes()).await {
        Ok((lock, _)) => {
            // With --min-replicas lockfence may have the lock, but not yet the replicas.
            if let Some(lease) = lock.holders.iter().find(|lease| lease.holder != own_name(args)) {
                say(args, &format!("is held by {}: waiting", lease.holder));
            }
        }
        Err(failure) => say(args, &format!("is not available yet: {failure}")),
    }
    std::future::pending().await
}

fn not_acquired(error: Error, args: &Run) -> Result<u8, Failure> {
    let (Error::Held { by, .. } | Error::TimedOut { by }) = &error else { return Err(error.into()) };
    let holder = by.as_ref().map_or_else(|| "another client".to_owned(), text::holder);
    if !args.quiet {
        say(args, &format!("is held by {holder}"));
    }
    Ok(args.conflict_exit_code)
}

fn lost(args: &Run, what: &str) -> Failure {
    Failure::new(LOST, about(args, what))
}

fn say(args: &Run, what: &str) {
    text::say(&about(args, what));
}

fn about(args: &Run, what: &str) -> String {
    format!("lock \"{}\" {what}", text::one_line(args.lock.display()))
}
