//! Releases the lock before the program ends.

use std::time::Duration;

use lockfence_client::{Group, Lockfence, Released};
use tokio::time::{sleep, timeout};

use super::messages::{detail, say};
use crate::args::Run;
use crate::locks::{self, State};
use crate::servers::ANSWER;

/// How long to wait for servers that have not answered a RELEASE when a majority has.
const LAST_SERVERS: Duration = Duration::from_millis(50);
/// How long to wait for them if the lock was not acquired, or is lost. The client may have to connect to a distant server.
const WITHDRAWN: Duration = Duration::from_secs(2);
/// The same after a limited wait, which must end on time. The client has connected by then, so its releases are under way.
const WITHDRAWN_LATE: Duration = Duration::from_millis(200);
/// How long to stay while the client repeats a release that has failed, and how often to look whether it has succeeded.
const REPEATED: Duration = Duration::from_secs(5);
const LOOK_AGAIN: Duration = Duration::from_millis(100);

pub(super) async fn release(
    held: Group,
    how: impl AsyncFnOnce(Group) -> Released,
    client: &Lockfence,
) -> Released {
    let tokens = Vec::from_iter(held.locks().iter().map(|lock| (lock.name().to_vec(), lock.token())));
    let left = held.remaining();
    let all_gone = async {
        for (name, token) in &tokens {
            gone(client, name, *token).await;
        }
    };
    let released = how(held).await;
    client.settled(if released == Released::NotHeld { WITHDRAWN } else { LAST_SERVERS }).await;
    if released == Released::Unconfirmed && timeout(left.min(REPEATED), all_gone).await.is_ok() {
        return Released::Ended;
    }
    released
}

/// Lets the client release what single servers have granted.
pub(super) async fn withdraw(client: &Lockfence) {
    client.settled(WITHDRAWN).await;
}

/// As [`withdraw`], after `--wait` has ended.
pub(super) async fn withdraw_quickly(client: &Lockfence) {
    client.settled(WITHDRAWN_LATE).await;
}

pub(super) fn report(released: Released, args: &Run) {
    match (released, args.hold_at_least) {
        (Released::Ended, None) => detail(args, "is released"),
        (Released::Ended, Some(_)) => detail(args, "is free once --hold-at-least has elapsed"),
        (_, None) => {
            say(args, "was not released for certain: it becomes free when its ttl expires at the latest")
        }
        (_, Some(_)) => say(
            args,
            "may become free when its ttl expires: the servers did not answer, or --hold-at-least is above their \
             lockfence.max-ttl-ms",
        ),
    }
}

/// Waits until the servers show the lock without that token's lease.
async fn gone(client: &Lockfence, name: &[u8], token: u64) {
    const ALL_HOLDERS: u64 = 0;
    loop {
        let answers = client.admin().within(ANSWER).look(name, ALL_HOLDERS).await;
        let lock = locks::one(name, &answers);
        if lock.state != State::Unknown && lock.leases.iter().all(|lease| lease.token != token) {
            return;
        }
        sleep(LOOK_AGAIN).await;
    }
}
