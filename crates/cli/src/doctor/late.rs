//! Tells a slow server from a wrong address: after a timeout, `doctor` asks again and waits longer.

use std::time::Duration;

use lockfence_client::CauseKind;
use lockfence_client::admin::{AtNode, Inspected, NoAnswer};

use super::remark::{Problem, Verdict};

/// The timeout of the second attempt. On a busy server, a new connection can wait for three fsyncs.
pub(super) const PATIENCE: Duration = Duration::from_secs(10);

pub(super) const NO_ANSWER: &str = "if the server is running, it may be slow or frozen: try --node-timeout 30s, and see \
                                    \"A server is slow\" in operations.md. Otherwise check the address; rediss:// uses TLS, \
                                    redis:// does not";
const LATE_ANSWER: &str = "if this happens again, check the server's disk, load and network. See \"A server is slow\" in operations.md";

type Node = AtNode<Vec<Inspected>>;

pub(super) fn is_timeout(why: &NoAnswer) -> bool {
    matches!(why.kind(), CauseKind::ConnectTimeout | CauseKind::ReplyTimeout)
}

pub(super) fn has_timeout(node: &Node) -> bool {
    node.answer.as_ref().map_or_else(is_timeout, |servers| servers.iter().any(lacks_an_answer))
}

fn lacks_an_answer(server: &Inspected) -> bool {
    has_timed_out(server) || matches!(&server.cluster, Some(Err(why)) if is_timeout(why))
}

fn has_timed_out(server: &Inspected) -> bool {
    server.report.as_ref().is_err_and(is_timeout)
}

/// The servers of one node that answered only the second attempt.
pub(super) fn problems<'a>(first: &'a Node, second: &'a Node) -> Vec<(&'a str, Problem)> {
    let answered = second.answer.iter().flatten().filter(|server| server.report.is_ok());
    match &first.answer {
        Ok(servers) => answered
            .filter(|server| servers.iter().any(|then| then.address == server.address && has_timed_out(then)))
            .map(|server| {
                let verdict = if server.replica { Verdict::Note } else { Verdict::Finding };
                (server.address.as_str(), problem(verdict, "this server"))
            })
            .collect(),
        // The error does not say which of the node's servers or sentinels was late.
        Err(why) if is_timeout(why) && answered.count() > 0 => {
            vec![(&first.node, problem(Verdict::Finding, "a server at this address"))]
        }
        Err(_) => Vec::new(),
    }
}

fn problem(verdict: Verdict, subject: &str) -> Problem {
    let message = format!("{subject} is slow: a request timed out, but a second attempt succeeded");
    Problem { verdict, message, remedy: LATE_ANSWER.into() }
}
