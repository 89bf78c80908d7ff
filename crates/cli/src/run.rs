//! `lockfence run`

mod acquire;
mod grace;
mod messages;
mod outages;
mod parent;
mod processes;
mod release;
mod screen;
mod work;

use std::convert::Infallible;
use std::ffi::OsString;
use std::future;
use std::io::{self, IsTerminal as _};
use std::time::Duration;

use lockfence_client::{Held, Released, Wait};
use tokio::task::spawn_blocking;
use tokio::time::{sleep, timeout};

use self::acquire::{LAST_ANSWER, acquire, client, not_acquired};
use self::grace::margin;
use self::messages::{SILENCE, about, detail, listed, lost, stopped, survivors};
use self::release::{release, report, withdraw, withdraw_quickly};
use self::work::Work;
use crate::args::{Run, Servers};
use crate::failure::Failure;
use crate::servers::ANSWER;
use crate::signals::{self, Signals};
use crate::{durations, misplaced, text};

/// How often to compare the lease with the clock. Timers stop while the machine is suspended, leases do not.
const CHECK: Duration = Duration::from_secs(1);

pub(crate) async fn run(servers: &Servers, args: &Run) -> Result<u8, Failure> {
    let mut signals = Signals::listen()?;
    let client = client(servers, args)?;
    let admin = client.admin().within(servers.node_timeout.unwrap_or(LAST_ANSWER));
    let watcher = client.admin().within(servers.node_timeout.unwrap_or(ANSWER));
    warn_of_slips(args);
    detail(args, "is requested");
    let asked = tokio::select! {
        biased;
        received = signals.next() => Err(received.signal),
        asked = acquire(&client, args, &admin, &watcher) => Ok(asked),
    };
    let held = match asked {
        Ok(Ok(held)) => held,
        Ok(Err(error)) => {
            if matches!(args.wait, Wait::UpTo(_)) {
                withdraw_quickly(&client).await;
            } else {
                withdraw(&client).await;
            }
            return misplaced::explain_sentinels(not_acquired(error, args), &admin).await;
        }
        Err(signal) => {
            withdraw(&client).await;
            return Ok(signals::exit_code(signal as i32));
        }
    };
    let mut work = match start(&held, args) {
        Ok(work) => work,
        Err(failure) => {
            release(held, Held::release_now, &client).await;
            return Err(failure);
        }
    };
    let outcome = supervise(&mut work, &held, args, &mut signals).await;
    let (was_held, loss) = (held.is_held(), held.loss());
    let released = release(held, Held::release, &client).await;
    let code = outcome?;
    if !was_held || released == Released::NotHeld {
        work.stop(grace::full(args)).await;
        let why = loss.map_or_else(String::new, |why| format!(": {why}"));
        let rest = survivors(&work.rest());
        return Err(lost(args, &format!("was lost before the command ended{why}{rest}")));
    }
    report(released, args);
    Ok(code)
}

/// Only for a person: cron would mail these warnings for each job.
fn warn_of_slips(args: &Run) {
    if args.quiet || !(args.verbose || io::stderr().is_terminal()) {
        return;
    }
    grace::warn_if_too_long(args);
    if misplaced::has_login(&args.lock) {
        misplaced::warn(&args.lock);
    }
}

fn start(held: &Held, args: &Run) -> Result<Work, Failure> {
    detail(args, &format!("is acquired with token {}", held.token()));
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
    let (is_stopped, what) = tokio::select! {
        biased;
        code = ended(work, args, signals) => return Ok(code),
        () = losing(held, margin(args, args.ttl)) => {
            let why = timeout(held.remaining().saturating_add(CHECK), held.lost());
            let (why, is_stopped) = tokio::join!(why, stop_at_loss(work, held, args));
            let why = why.map_or_else(|_| "it could not be renewed".to_owned(), |why| why.to_string());
            (is_stopped, format!("was lost, and {}: {why}", stopped(is_stopped)))
        }
        never = renewing_early(held, args) => match never {},
        max_hold = near_max_hold(args) => {
            let is_stopped = work.stop(margin(args, max_hold)).await;
            let limit = durations::shown(max_hold);
            (is_stopped, format!("may be held for {limit} (--max-hold): {}", stopped(is_stopped)))
        }
    };
    if is_stopped {
        return Err(lost(args, &what));
    }
    // Processes that cannot be killed keep the lock, as long as the servers renew it.
    tokio::select! {
        _ = ended(work, args, signals) => {}
        () = losing(held, Duration::ZERO) => {}
    }
    Err(lost(args, &format!("{what}{}", survivors(&work.rest()))))
}

async fn stop_at_loss(work: &mut Work, held: &Held, args: &Run) -> bool {
    let is_stopped = work.stop(grace::at_loss(args, held)).await;
    if !held.is_held() {
        grace::warn_of_overlap(args);
    }
    is_stopped
}

async fn ended(work: &mut Work, args: &Run, signals: &mut Signals) -> u8 {
    let code = work.command_ended(signals).await;
    if timeout(SILENCE, work.rest_ended(signals)).await.is_err() {
        let rest = work.rest();
        if !args.quiet && !rest.is_empty() {
            let message =
                about(args, &format!("is kept until these processes have ended: {}", listed(&rest)));
            // A full pipe must not keep lockfence from stopping them.
            spawn_blocking(move || text::say(&message));
        }
        work.rest_ended(signals).await;
    }
    code
}

/// The margin shortens the lease. With these renewals, the command still outlasts a pause of the servers of half the ttl.
async fn renewing_early(held: &Held, args: &Run) -> Infallible {
    // A third each for the age of the lease, for the time until the next try, and to spare.
    let every = (args.ttl / 2).saturating_sub(margin(args, args.ttl)) / 3;
    loop {
        sleep(every).await;
        // `losing` reports a failure that lasts.
        let _ = held.extend().await;
    }
}

/// Waits until only the margin of --max-hold is left, and returns that limit.
async fn near_max_hold(args: &Run) -> Duration {
    let Some(max_hold) = args.max_hold else { return future::pending().await };
    sleep(max_hold - margin(args, max_hold)).await;
    max_hold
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
