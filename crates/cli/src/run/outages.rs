//! Whether the servers answer while `run` waits for the lock.

use std::convert::Infallible;
use std::os::unix::ffi::OsStrExt as _;

use futures_util::future::select_all;
use lockfence_client::admin::{Admin, Health};
use lockfence_client::{CauseKind, Error, Group, NodeError};

use super::messages::say;
use crate::args::Run;
use crate::failure::{self, Failure};

const BACK: &str = "can be reached again: the servers are back";

/// The error of servers that give no answer, if the others are no majority. A refusal that will last is an answer.
pub(super) async fn outage(admin: &Admin, args: &Run) -> Option<Error> {
    // In a cluster, each lock can be on another server.
    for lock in &args.locks {
        if let Some(outage) = outage_at(admin, lock.as_bytes()).await {
            return Some(outage);
        }
    }
    None
}

async fn outage_at(admin: &Admin, lock: &[u8]) -> Option<Error> {
    let silent = admin.look(lock, 1).await.into_iter().filter_map(|at| {
        let no = at.answer.err().filter(|no| !no.lasting)?;
        Some(NodeError::new(at.node, no))
    });
    let silent: Vec<NodeError> = silent.collect();
    (admin.nodes().len() - silent.len() < admin.majority()).then_some(Error::NoQuorum(silent))
}

pub(super) const fn is_outage(error: &Error) -> bool {
    matches!(error, Error::NoQuorum(_) | Error::Indeterminate(_))
}

/// What the last message has said about the servers.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Said {
    Working,
    /// They run, but refuse for now.
    Refusing,
    Gone,
}

impl Said {
    fn by(error: &Error) -> Self {
        let kinds = failure::kinds(error);
        if !is_outage(error) {
            Self::Working
        } else if kinds.contains(&CauseKind::TokenGap) || failure::refuses_for_now(&kinds) {
            Self::Refusing
        } else {
            Self::Gone
        }
    }
}

/// Awaits `waiting`, and says when an outage begins and when it ends. The last message was about the error `first`.
pub(super) async fn reporting(
    waiting: impl Future<Output = Result<Group, Error>>,
    first: &Error,
    admin: &Admin,
    args: &Run,
) -> Result<Group, Error> {
    let mut said = Said::by(first);
    let decided = tokio::select! {
        biased;
        decided = waiting => decided,
        never = watch(&mut said, admin, args) => match never {},
    };
    if said == Said::Gone && decided.is_ok() {
        say(args, BACK);
    }
    decided
}

async fn watch(said: &mut Said, admin: &Admin, args: &Run) -> Infallible {
    let mut nodes = admin.health();
    loop {
        let (mut serving, mut failing) = (0, Vec::new());
        for node in &mut nodes {
            match &*node.borrow_and_update() {
                Health::Serving => serving += 1,
                Health::Failing(error) => failing.push(error.clone()),
                _ => {}
            }
        }
        if serving >= admin.majority() {
            if *said == Said::Gone {
                say(args, BACK);
            }
            *said = Said::Working;
        } else if admin.nodes().len() - failing.len() < admin.majority() {
            let error = Error::NoQuorum(failing);
            if *said != Said::Gone && *said != Said::by(&error) {
                say(args, &format!("cannot be reached: {}", Failure::from(error)));
                *said = Said::Gone;
            }
        }
        // The senders last as long as `admin`.
        let _ = select_all(nodes.iter_mut().map(|node| Box::pin(node.changed()))).await;
    }
}
