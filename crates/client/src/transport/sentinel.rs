//! Following the primary that sentinels name.
//!
//! A primary that was replaced goes on answering as one, for seconds or until a partition ends. So the sentinels are asked
//! again and again while the node is in use. They disagree during a failover: the highest configuration epoch is the latest.
//!
//! The redis-rs Sentinel client is unsuitable: it asks only when it connects, and takes the first answer.

use std::sync::Arc;
use std::time::{Duration, Instant};

use lockfence_quorum::{Failure, FailureKind};
use redis::Value;
use tokio::sync::watch;

use super::checks::Checks;
use super::connect::Endpoint;
use super::request::{Kind, Request, no_answer};
use super::server::Server;
use super::wire::{self, bytes, command_of, field};
use crate::driver::{self, deadline, timeout_at};
use crate::logging;

/// How often each sentinel is asked while requests are sent.
const ASK_EVERY: Duration = Duration::from_millis(200);
/// If the sentinels have not been queried for this long, a request waits for fresh reports.
const STALE_AFTER: Duration = Duration::from_millis(500);
/// How long a request waits for slow sentinels if a primary is already known.
const PATIENCE: Duration = Duration::from_millis(50);
/// The minimum timeout for a sentinel query. A reply that is too late for one request still serves the next.
const REPORT_WITHIN: Duration = Duration::from_secs(2);

/// A primary's name, and the sentinels that know its address.
#[derive(Clone, Debug)]
pub(crate) struct Sentinels {
    /// The name that the sentinels know it by.
    pub(crate) primary: String,
    pub(crate) sentinels: Vec<Endpoint>,
    /// User, password, database and TLS settings for the primary. The address comes from the sentinels.
    pub(crate) endpoint: Endpoint,
}

/// What one sentinel says about the primary.
#[derive(Clone, Debug, PartialEq, Eq)]
struct Report {
    /// `None` if the user may not ask for it.
    epoch: Option<u64>,
    address: (String, u16),
}

#[derive(Debug)]
struct Sentinel {
    server: Arc<Server>,
    /// The process whose query is in flight, if there is one. A forked child asks for itself.
    asked_by: Option<u32>,
    report: Result<Report, Failure>,
    reported_at: Option<Instant>,
}

#[derive(Debug)]
struct View {
    sentinels: Vec<Sentinel>,
    asked_at: Option<Instant>,
    /// Until then, requests wait for the reports.
    awaited_until: Option<Instant>,
    /// Stays as it is while no sentinel answers.
    primary: Option<(Report, Arc<Server>)>,
}

/// The primary, as the sentinels last named it.
#[derive(Debug)]
pub(super) struct Primary {
    name: String,
    like: Endpoint,
    checks: Checks,
    view: watch::Sender<View>,
}

impl Primary {
    pub(super) fn new(group: &Sentinels, checks: Checks) -> Self {
        let sentinel = |endpoint: &Endpoint| Sentinel {
            server: Server::new(endpoint.clone(), Checks::default()),
            asked_by: None,
            report: Err(not_sent("no answer")),
            reported_at: None,
        };
        let sentinels = group.sentinels.iter().map(sentinel).collect();
        Self {
            name: group.primary.clone(),
            like: group.endpoint.clone(),
            checks: Checks { is_primary: true, ..checks },
            view: watch::Sender::new(View { sentinels, asked_at: None, awaited_until: None, primary: None }),
        }
    }

    /// Returns the primary, waiting no longer than the connection deadline of `request`.
    pub(super) async fn server(self: &Arc<Self>, request: &Request) -> Result<Arc<Server>, Failure> {
        let (within, by) = (request.within, request.connected_by());
        self.ask_if_due(within.max(REPORT_WITHIN));
        // Timeouts are ignored here, because the error is built from the view below.
        let mut view = self.view.subscribe();
        let _ = timeout_at(by, view.wait_for(|view| view.primary.is_some() || view.is_complete())).await;
        let (awaited_until, by) = (view.borrow().awaited_until, by.min(deadline(within / 4)));
        if let Some(until) = awaited_until.filter(|until| Instant::now() < *until) {
            let _ = timeout_at(until.min(by), view.wait_for(View::is_complete)).await;
        }
        if view.borrow().is_outdated() {
            let _ = timeout_at(by, view.wait_for(|view| !view.is_outdated())).await;
        }
        let view = view.borrow();
        view.primary.as_ref().map(|(_, server)| server.clone()).ok_or_else(|| self.unknown(&view, within))
    }

    /// Whether the connection to a sentinel still waits for DNS.
    pub(super) fn is_looking_up(&self) -> bool {
        self.view.borrow().sentinels.iter().any(|sentinel| sentinel.server.line(false).is_looking_up())
    }

    fn ask_if_due(self: &Arc<Self>, within: Duration) {
        let (now, mut due) = (Instant::now(), Vec::new());
        self.view.send_if_modified(|view| {
            let age = view.asked_at.map_or(Duration::MAX, |at| now.duration_since(at));
            if age < ASK_EVERY && view.primary.is_some() {
                return false;
            }
            view.asked_at = Some(now);
            if age >= STALE_AFTER {
                view.awaited_until = Some(now + PATIENCE);
            }
            for (index, sentinel) in view.sentinels.iter_mut().enumerate() {
                if sentinel.asked_by.replace(driver::process_id()) != Some(driver::process_id()) {
                    due.push((index, sentinel.server.clone()));
                }
            }
            false
        });
        for (index, server) in due {
            driver::spawn(logging::inherit(self.clone().ask(index, server, within)));
        }
    }

    async fn ask(self: Arc<Self>, index: usize, sentinel: Arc<Server>, within: Duration) {
        // MASTER has the epoch, but names the old address until all replicas follow the new primary.
        let cmds =
            ["MASTER", "GET-MASTER-ADDR-BY-NAME"].map(|what| command_of(["SENTINEL", what, &self.name]));
        let answer = sentinel.send(&Request::new(cmds, Kind::Plain(within), within)).await;
        self.record(index, answer.and_then(|answer| report(&answer)));
    }

    fn record(&self, index: usize, report: Result<Report, Failure>) {
        self.view.send_modify(|view| {
            if let Some(sentinel) = view.sentinels.get_mut(index) {
                (sentinel.asked_by, sentinel.report, sentinel.reported_at) =
                    (None, report, Some(Instant::now()));
            }
            let Some(latest) = view.latest().cloned() else { return };
            let has_majority = view.reports().count() * 2 > view.sentinels.len();
            match &mut view.primary {
                // A sentinel that is cut off with the old primary must not lead back to it while the others are slow.
                Some((known, _)) if latest.epoch < known.epoch && !has_majority => return,
                Some((known, _)) if known.address == latest.address => return *known = latest,
                Some(_) => {
                    logging::event!(
                        INFO,
                        [address = latest.address.clone()],
                        ?address,
                        "the sentinels name a new primary"
                    );
                }
                None => view.awaited_until = Some(Instant::now() + PATIENCE),
            }
            let (host, port) = &latest.address;
            let server = Server::new(self.like.at(host, *port), self.checks.clone());
            view.primary = Some((latest, server));
        });
    }

    fn unknown(&self, view: &View, within: Duration) -> Failure {
        let failure = |sentinel: &Sentinel| {
            let failure = match &sentinel.report {
                Err(failure) if sentinel.asked_by.is_none() || failure.kind.is_final() => failure.clone(),
                _ => no_answer(within),
            };
            failure.prefixed(sentinel.server.endpoint().addr())
        };
        wire::no_primary(&self.name, &Vec::from_iter(view.sentinels.iter().map(failure)))
    }
}

impl Sentinel {
    /// Whether it has yet to give its first report, or to renew an old one.
    fn is_awaited(&self) -> bool {
        let is_old = |at: Instant| self.report.is_ok() && at.elapsed() >= STALE_AFTER;
        self.asked_by.is_some() && self.reported_at.is_none_or(is_old)
    }
}

impl View {
    fn is_complete(&self) -> bool {
        self.sentinels.iter().all(|sentinel| sentinel.asked_by.is_none())
    }

    /// Whether to wait for pending reports, because a failover may have gone unnoticed. That is possible if at least half of the
    /// sentinels are pending or unreachable.
    fn is_outdated(&self) -> bool {
        let unheard =
            self.sentinels.iter().filter(|sentinel| sentinel.is_awaited() || sentinel.report.is_err());
        self.primary.is_some()
            && self.sentinels.iter().any(Sentinel::is_awaited)
            && unheard.count() * 2 >= self.sentinels.len()
    }

    fn reports(&self) -> impl Iterator<Item = &Report> {
        self.sentinels.iter().filter_map(|sentinel| sentinel.report.as_ref().ok())
    }

    /// The report with the highest epoch; among equals, the most frequent one.
    fn latest(&self) -> Option<&Report> {
        self.reports()
            .max_by_key(|report| (report.epoch, self.reports().filter(|other| other == report).count()))
    }
}

fn report(answer: &Value) -> Result<Report, Failure> {
    let report = match answer.as_sequence() {
        Some([_, Value::Nil]) => return Err(Failure::new(FailureKind::Fatal, "knows no such name")),
        Some([_, Value::ServerError(error)]) => return Err(wire::failure(error)),
        Some([state, Value::Array(address)]) => {
            let epoch = field(state, "config-epoch").and_then(parsed);
            let (host, port) = (address.first().and_then(parsed), address.get(1).and_then(parsed));
            host.zip(port).map(|address| Report { epoch, address })
        }
        _ => None,
    };
    report.ok_or_else(|| not_sent("names no address"))
}

fn parsed<T: std::str::FromStr>(value: &Value) -> Option<T> {
    std::str::from_utf8(bytes(value)?).ok()?.parse().ok()
}

/// All failures here happen before the lock's request is sent.
fn not_sent(text: impl Into<String>) -> Failure {
    Failure::new(FailureKind::NotSent, text)
}
