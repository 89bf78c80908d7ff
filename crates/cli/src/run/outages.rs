//! Whether the servers answer while `run` waits for the lock.

use std::convert::Infallible;
use std::os::unix::ffi::OsStrExt as _;
use std::time::Duration;

use lockfence_client::admin::Admin;
use lockfence_client::{Error, Held, NodeError};
use tokio::time::sleep;

use super::messages::say;
use crate::args::Run;
use crate::failure::Failure;

/// The pause between two questions to the servers.
const PAUSE: Duration = Duration::from_secs(1);

const BACK: &str = "can be reached again: the servers are back";

/// The error of servers that give no answer, if the others are no majority. A refusal that will last is an answer.
pub(super) async fn outage(admin: &Admin, args: &Run) -> Option<Error> {
    let silent = admin.look(args.lock.as_bytes(), 1).await.into_iter().filter_map(|at| {
        let no = at.answer.err().filter(|no| !no.lasting)?;
        Some(NodeError { node: at.node, cause: no.cause })
    });
    let silent: Vec<NodeError> = silent.collect();
    (admin.nodes().len() - silent.len() < admin.majority()).then_some(Error::NoQuorum(silent))
}

/// Awaits `waiting`, and says when an outage begins and when it ends. `is_reported` if the last message was about one.
pub(super) async fn reporting(
    waiting: impl Future<Output = Result<Held, Error>>,
    mut is_reported: bool,
    admin: &Admin,
    args: &Run,
) -> Result<Held, Error> {
    let decided = tokio::select! {
        biased;
        decided = waiting => decided,
        never = watch(&mut is_reported, admin, args) => match never {},
    };
    if is_reported && decided.is_ok() {
        say(args, BACK);
    }
    decided
}

async fn watch(is_reported: &mut bool, admin: &Admin, args: &Run) -> Infallible {
    // One question can fail because a connection was closed, or because lockfence itself was suspended.
    let mut has_failed_before = false;
    loop {
        sleep(PAUSE).await;
        let outage = outage(admin, args).await;
        match &outage {
            Some(error) if has_failed_before && !*is_reported => {
                say(args, &format!("cannot be reached: {}", Failure::from(error.clone())));
                *is_reported = true;
            }
            None if *is_reported => {
                say(args, BACK);
                *is_reported = false;
            }
            _ => {}
        }
        has_failed_before = outage.is_some();
    }
}
