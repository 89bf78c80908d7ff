//! Warns when a lock cannot be acquired because of the servers.
//!
//! Many applications take any error for a busy lock, and would skip their work in silence. This module sends no requests.

use std::collections::BTreeMap;
use std::time::Duration;

use lockfence_core::clock::Instant;

use crate::error::{ConfigError, Error, NodeError, list};
use crate::mutex::Mutex;
use crate::{clock, logging};

/// A wait that survives a shorter outage, such as a restart, gets no warning.
pub(crate) const WARNS_AFTER: Duration = Duration::from_secs(5);
const REPEATS_AFTER_MS: u64 = 600_000;
/// Further causes get no warning until an earlier one is forgotten: neither memory nor the log may grow without end.
const CAUSES_MAX: usize = 256;

/// All clients share this, because some applications build a client for each job.
static REPORTED: Mutex<Reported> = Mutex::new(Reported(BTreeMap::new()));

/// When each node's kind of error was last logged.
struct Reported(BTreeMap<(String, String), Instant>);

impl Reported {
    /// Records the causes, and returns whether any of them is due for a warning.
    fn admit(&mut self, causes: &[NodeError], now: Instant) -> bool {
        self.0.retain(|_, at| now.since_ms(*at) < REPEATS_AFTER_MS);
        let known = self.0.len();
        for NodeError { node, cause, .. } in causes {
            if self.0.len() < CAUSES_MAX {
                self.0.entry((node.clone(), kind_of(cause))).or_insert(now);
            }
        }
        self.0.len() > known
    }
}

/// Reduces an error's text to the part that is the same for every lock and every attempt.
fn kind_of(cause: &str) -> String {
    let words = cause.split(' ');
    match words.clone().next() {
        Some("ERR") => words.take(3).collect(),
        Some(code) if code.bytes().all(|byte| byte.is_ascii_uppercase()) => code.to_owned(),
        // A connection error names no lock, but its durations vary, and so does the system's wording before a closing remark.
        _ => cause.rsplit(" (").next().unwrap_or(cause).replace(|c: char| c.is_ascii_digit(), ""),
    }
}

/// The server failures behind an acquire's error, if any. `first_node` is blamed for an error that names no node.
pub(crate) fn causes(error: &Error, first_node: &str) -> Vec<NodeError> {
    let cause = match error {
        Error::NoQuorum(nodes) | Error::RefusedByNodes(nodes) => return nodes.clone(),
        Error::Indeterminate(cause) | Error::Refused(cause) => cause.clone(),
        Error::NotDurable { .. } | Error::Lost(_) | Error::Config(ConfigError::OneServerTwice { .. }) => {
            error.to_string().into()
        }
        _ => return Vec::new(),
    };
    vec![NodeError::new(first_node, cause)]
}

/// Tracks whether one call of `acquire` is failing at the moment.
#[derive(Default)]
pub(crate) struct Failures(Mutex<Option<Streak>>);

struct Streak {
    since: Instant,
    causes: Vec<NodeError>,
}

impl Failures {
    /// Records the latest state of a wait, and warns once it has kept failing for `patience`. No causes mean that it is healthy.
    pub(crate) fn note(&self, lock: &[u8], causes: Vec<NodeError>, patience: Duration) {
        let mut streak = self.0.lock();
        let earlier = streak.take();
        if causes.is_empty() {
            return;
        }
        let now = clock::mono();
        let since = earlier.map_or(now, |streak| streak.since);
        let is_due = now.since_us(since) >= clock::micros(patience);
        if is_due && REPORTED.lock().admit(&causes, now) {
            logging::event!(
                WARN,
                [lock = lock.escape_ascii().to_string(), why = list(&causes)],
                %lock,
                why,
                "the lock could not be acquired; the client is still waiting for the nodes, and keeps trying"
            );
        }
        *streak = Some(Streak { since, causes });
    }

    /// Awaits an acquire, and warns if it fails because of the servers or is dropped while they fail.
    pub(crate) async fn watch<T>(
        &self,
        lock: &[u8],
        first_node: &str,
        acquire: impl Future<Output = Result<T, Error>>,
    ) -> Result<T, Error> {
        let _cancelled = WarnIfFailing { failures: self, lock };
        let result = acquire.await;
        self.0.lock().take();
        if result.as_ref().is_err_and(|error| warn(lock, &causes(error, first_node))) {
            // The application may exit as soon as it has the error.
            logging::written().await;
        }
        result
    }
}

/// A caller's own timeout drops the future, and never sees the servers' error.
struct WarnIfFailing<'f> {
    failures: &'f Failures,
    lock: &'f [u8],
}

impl Drop for WarnIfFailing<'_> {
    fn drop(&mut self) {
        let streak = self.failures.0.lock().take();
        if let Some(Streak { causes, .. }) = streak {
            warn(self.lock, &causes);
        }
    }
}

/// Returns whether a warning was due.
fn warn(lock: &[u8], causes: &[NodeError]) -> bool {
    let is_due = !causes.is_empty() && REPORTED.lock().admit(causes, clock::mono());
    if is_due {
        logging::event!(
            WARN,
            [lock = lock.escape_ascii().to_string(), why = list(causes)],
            %lock,
            why,
            "the lock could not be acquired"
        );
    }
    is_due
}

#[cfg(test)]
mod tests {
    use super::*;

    fn admits(reported: &mut Reported, minute: i64, node: &str, cause: &str) -> bool {
        let causes = [NodeError::new(node, cause)];
        reported.admit(&causes, Instant::from_micros(minute * 60_000_000))
    }

    #[test]
    fn each_cause_is_due_once_in_ten_minutes() {
        let mut reported = Reported(BTreeMap::new());
        for (minute, node, cause, is_due) in [
            (0, "a", "NOPERM no access to the 'x' key", true),
            (1, "b", "NOPERM no access to the 'x' key", true),
            (2, "a", "no answer within 500 ms", true),
            (3, "a", "no answer within 1000 ms", false),
            (4, "a", "ERR unknown command 'LOCK.ACQUIRE'", true),
            (5, "a", "ERR max number of clients reached", true),
            (6, "a", "broken pipe (check the server's maxclients)", true),
            (7, "a", "Connection reset by peer (os error 104) (check the server's maxclients)", false),
            (8, "a", "it is a replica now (READONLY)", true),
            (9, "a", "NOPERM no access to the 'y' key", false),
            (10, "a", "NOPERM no access to the 'y' key", true),
        ] {
            assert_eq!(admits(&mut reported, minute, node, cause), is_due, "{minute}");
        }
    }

    #[test]
    fn the_causes_are_bounded() {
        let mut reported = Reported(BTreeMap::new());
        let due = (0..2 * CAUSES_MAX).filter(|node| admits(&mut reported, 0, &node.to_string(), "OOM"));
        assert_eq!(due.count(), CAUSES_MAX);
        assert!(admits(&mut reported, 10, "another", "OOM"));
    }
}
