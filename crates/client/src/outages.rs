//! Warns of a node that keeps failing, and says when it is back.
//!
//! A quorum survives one failing node, so the outage could go unnoticed until a second one fails. This module sends no requests.

use lockfence_core::clock::Instant;
use lockfence_quorum::{CauseKind, Command, Failure, FailureKind, Reply};
use tokio::sync::watch;

use crate::error::NodeError;
use crate::mutex::Mutex;
use crate::{clock, logging};

/// A restart takes less than this, and gets no warning.
const WARNS_AFTER_US: u64 = 5_000_000;

/// A node's health, as the replies to a client's lock requests show it. See [`Admin::health`](crate::admin::Admin::health).
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub enum Health {
    /// The node has neither served a lock nor kept failing yet.
    #[default]
    Unknown,
    /// The node serves locks, or has failed for less than 5 s since it last did.
    Serving,
    /// The node has kept failing for 5 s, and has not recovered.
    Failing(NodeError),
}

/// The outage of one node, if it has one.
#[derive(Debug, Default)]
pub(crate) struct Outages {
    current: Mutex<Option<Outage>>,
    health: watch::Sender<Health>,
}

#[derive(Debug)]
struct Outage {
    since: Instant,
    /// Whether the node answers, but refuses locks.
    is_refusal: bool,
    is_reported: bool,
}

#[derive(Debug, PartialEq, Eq)]
enum News<'r> {
    Fails(&'r Failure),
    IsBack,
}

impl Outages {
    /// Takes the node's reply to `command`, which is `None` for `LOCK.INFO`.
    pub(crate) fn note(&self, node: &str, command: Option<Command>, reply: &Reply) {
        let asks_for_lease = matches!(
            command,
            Some(Command::Acquire { .. } | Command::Extend { .. } | Command::Resume { .. })
        );
        match self.news(asks_for_lease, reply, clock::mono) {
            Some(News::Fails(failure)) => {
                self.health.send_replace(Health::Failing(NodeError::new(node, failure.clone())));
                logging::event!(
                    WARN,
                    [node = node.to_owned(), cause = failure.text.clone()],
                    node,
                    cause,
                    "a node keeps failing"
                );
            }
            Some(News::IsBack) => {
                self.health.send_replace(Health::Serving);
                // At a lower level, a log would show the beginning of an outage without its end.
                logging::event!(WARN, [node = node.to_owned()], node, "the node is back");
            }
            None if asks_for_lease && shows_lease(reply) && *self.health.borrow() == Health::Unknown => {
                self.health.send_replace(Health::Serving);
            }
            None => {}
        }
    }

    pub(crate) fn watch(&self) -> watch::Receiver<Health> {
        self.health.subscribe()
    }

    fn news<'r>(
        &self,
        asks_for_lease: bool,
        reply: &'r Reply,
        now: impl FnOnce() -> Instant,
    ) -> Option<News<'r>> {
        let mut outage = self.current.lock();
        let Reply::Failed(failure) = reply else {
            let ended = outage.take_if(|outage| outage.ends_with(asks_for_lease, reply))?;
            return ended.is_reported.then_some(News::IsBack);
        };
        let is_refusal = !matches!(failure.kind, FailureKind::NotSent | FailureKind::Unknown);
        // A user may lack the permission for checks, and locks still work.
        if is_refusal && (!asks_for_lease || is_about_one_lock(failure)) {
            return None;
        }
        let now = now();
        let outage = outage.get_or_insert(Outage { since: now, is_refusal, is_reported: false });
        outage.is_refusal = is_refusal;
        if outage.is_reported || now.since_us(outage.since) < WARNS_AFTER_US {
            return None;
        }
        outage.is_reported = true;
        Some(News::Fails(failure))
    }
}

impl Outage {
    /// Whether `reply` ends the outage. A node that refuses locks, as in a quarantine, still answers other requests, so those
    /// replies do not count.
    fn ends_with(&self, asks_for_lease: bool, reply: &Reply) -> bool {
        let shows_lease = shows_lease(reply);
        if self.is_refusal { asks_for_lease && shows_lease } else { shows_lease || !self.is_reported }
    }
}

const fn shows_lease(reply: &Reply) -> bool {
    match reply {
        Reply::Taken(contention) => contention.owner.is_some(),
        Reply::Failed(_) | Reply::Done(false) => false,
        Reply::Granted { .. } | Reply::Done(true) => true,
    }
}

/// Whether the error is about one lock or its options, and comes from a node that works.
fn is_about_one_lock(failure: &Failure) -> bool {
    failure.kind == FailureKind::TooFarAhead
        || matches!(failure.causes[..], [CauseKind::WrongType | CauseKind::NotQueued | CauseKind::BadTtl])
}

#[cfg(test)]
mod tests {
    use super::*;
    use lockfence_quorum::Contention;

    const LEASE: bool = true;
    const OTHER: bool = false;
    const GRANTED: Reply = Reply::Granted { token: 1, free_slots: 0 };

    fn failed(kind: FailureKind, text: &str) -> Reply {
        Reply::Failed(Failure::new(kind, text))
    }

    /// Feeds in each reply at its time in seconds, and returns what was reported and when.
    fn news<'r>(replies: &[(i64, bool, &'r Reply)]) -> Vec<(i64, News<'r>)> {
        let outages = Outages::default();
        let news = replies.iter().filter_map(|&(at, asks_for_lease, reply)| {
            Some((at, outages.news(asks_for_lease, reply, || Instant::from_micros(at * 1_000_000))?))
        });
        news.collect()
    }

    #[test]
    fn an_outage_is_told_once_and_ends_when_the_node_has_a_lease() {
        let (down, free) = (&failed(FailureKind::NotSent, "down"), &Reply::Taken(Contention::default()));
        let replies = [
            (0, LEASE, down),
            (4, OTHER, down),
            (5, OTHER, down),
            (20, LEASE, down),
            (21, OTHER, free),
            (22, OTHER, &Reply::Done(true)),
            (23, LEASE, &GRANTED),
        ];
        assert_eq!(
            news(&replies),
            [(5, News::Fails(&Failure::new(FailureKind::NotSent, "down"))), (22, News::IsBack)]
        );
    }

    #[test]
    fn any_answer_ends_a_short_silence() {
        let silent = &failed(FailureKind::Unknown, "no answer");
        assert_eq!(news(&[(0, LEASE, silent), (1, OTHER, &Reply::Done(false)), (60, LEASE, silent)]), []);
    }

    #[test]
    fn a_node_that_refuses_locks_is_not_back_because_it_answers_checks() {
        let (full, valid) = (&failed(FailureKind::Refused, "OOM"), &Reply::Done(true));
        let replies =
            [(0, LEASE, full), (1, OTHER, valid), (5, LEASE, full), (6, OTHER, valid), (7, LEASE, &GRANTED)];
        assert_eq!(
            news(&replies),
            [(5, News::Fails(&Failure::new(FailureKind::Refused, "OOM"))), (7, News::IsBack)]
        );
    }

    #[test]
    fn a_wrong_name_and_a_forbidden_check_are_no_outage() {
        for (asks_for_lease, cause) in [(LEASE, CauseKind::WrongType), (OTHER, CauseKind::ForbiddenCommand)] {
            let refused = &Reply::Failed(Failure::new(FailureKind::Fatal, "refused").because(cause));
            assert_eq!(news(&[(0, asks_for_lease, refused), (9, asks_for_lease, refused)]), []);
        }
    }
}
