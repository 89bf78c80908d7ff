//! Looks up host names. The connections of the whole process share one lookup for each host, and repeat it if it stalls.
//!
//! The system's resolver blocks, and cannot be cancelled. So a lookup has a thread of its own, where it delays neither the
//! program's `spawn_blocking` nor the end of a runtime. An answer that is too late for one connection serves the next.
//!
//! Without a current answer, the last addresses lead only to the server that was there. Another server may have taken
//! them, and would grant locks that are held.

use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr, ToSocketAddrs as _};
use std::pin::pin;
use std::time::{Duration, Instant};
use std::{io, thread};

use tokio::sync::watch;
use tokio::time::timeout;

use crate::clock;
use crate::mutex::Mutex;

/// Without it, each lock of a quorum would ask for the name of a node that is gone.
const PAUSE_AFTER_FAILURE: Duration = Duration::from_millis(200);
/// After a lost packet, the resolver asks again only after 5 s. This many lookups, this far apart, fill that time.
const LOOKUPS_MAX: usize = 12;
const PAUSE_BETWEEN_REPEATS: Duration = Duration::from_millis(400);
/// How long an answer that was too late for one connection waits for the next.
const LATE_ANSWER_LASTS: Duration = Duration::from_secs(10);
/// With more hosts than this, their last addresses are forgotten.
const HOSTS_MAX: usize = 4_096;
/// How glibc and musl say that a name has no address. The standard library keeps only the text of their errors.
const NO_SUCH_NAME: [&str; 4] = ["not known", "No address", "does not resolve", "no usable address"];

static HOSTS: Mutex<BTreeMap<String, Host>> = Mutex::new(BTreeMap::new());

/// The addresses to connect to. A host has at least one.
#[derive(Clone, Debug, Default)]
pub(super) struct Found {
    pub(super) addresses: Vec<SocketAddr>,
    /// Set if they are from an earlier lookup.
    pub(super) doubt: Option<Doubt>,
}

#[derive(Clone, Debug)]
pub(super) struct Doubt {
    /// Why there is no current answer.
    pub(super) why: String,
    /// The only server that may be used at these addresses.
    pub(super) run_id: String,
}

/// A connection that needs addresses.
#[derive(Clone, Copy)]
struct Caller {
    since: Instant,
    within: Duration,
    port: u16,
}

#[derive(Clone, Default)]
struct Host(watch::Sender<Lookups>);

#[derive(Default)]
struct Lookups {
    /// When the running lookups began, the oldest first.
    running_since: Vec<Instant>,
    /// When the lookup began that gave or cleared `last_good`.
    known_since: Option<Instant>,
    /// When that lookup ended, if it gave addresses.
    answered_at: Option<Instant>,
    last_good: Vec<SocketAddr>,
    /// When the first connection was tried after the last one that was opened.
    tried_since: Option<Instant>,
    /// The server that the name has last led to, for each port.
    run_ids: BTreeMap<u16, String>,
    /// When and why the last lookup failed, if it did.
    failed: Option<(Instant, String)>,
}

/// Each call looks the name up again, so that it finds a server that has moved.
pub(super) async fn find(name: &str, port: u16, within: Duration) -> io::Result<Found> {
    if let Ok(address) = name.parse::<IpAddr>() {
        return Ok(Found { addresses: vec![(address, port).into()], doubt: None });
    }
    let (host, name) = (Host::named(name), name.to_owned());
    let look_up = move || Ok((name, 0).to_socket_addrs()?.collect());
    let (caller, late) = (Caller { since: Instant::now(), within, port }, within / 2);
    host.0.send_modify(|lookups| lookups.tried_since = lookups.tried_since.or(Some(caller.since)));
    host.start_if_due(late, look_up.clone());
    let mut found = pin!(host.found(caller));
    let mut found = if let Ok(found) = timeout(late, &mut found).await {
        found?
    } else {
        host.start_if_due(late, look_up);
        found.await?
    };
    found.addresses.iter_mut().for_each(|address| address.set_port(port));
    Ok(found)
}

/// Notes that a connection is open. Later ones need a new answer.
pub(super) fn reached(name: &str) {
    Host::named(name).0.send_modify(|lookups| lookups.tried_since = None);
}

/// Notes the server that a name has led to.
pub(super) fn remember(name: &str, port: u16, run_id: String) {
    Host::named(name).0.send_modify(|lookups| drop(lookups.run_ids.insert(port, run_id)));
}

impl Host {
    fn named(name: &str) -> Self {
        let mut hosts = HOSTS.lock();
        if hosts.len() > HOSTS_MAX {
            hosts.retain(|_, host| host.0.sender_count() > 1);
        }
        hosts.entry(name.to_owned()).or_default().clone()
    }

    fn start_if_due(
        &self,
        late: Duration,
        look_up: impl FnOnce() -> io::Result<Vec<SocketAddr>> + Send + 'static,
    ) {
        let began = Instant::now();
        if !self.0.send_if_modified(|lookups| lookups.begin(began, late)) {
            return;
        }
        let (host, thread) = (self.clone(), thread::Builder::new().name("lockfence-dns".to_owned()));
        if let Err(error) = thread.spawn(move || host.record(began, look_up())) {
            self.record(began, Err(io::Error::other(format!("no thread for the DNS lookup: {error}"))));
        }
    }

    fn record(&self, began: Instant, answer: io::Result<Vec<SocketAddr>>) {
        self.0.send_modify(|lookups| lookups.end(began, Instant::now(), answer));
    }

    async fn found(&self, caller: Caller) -> io::Result<Found> {
        let mut lookups = self.0.subscribe();
        let (patience, oldest) = {
            let lookups = lookups.borrow();
            (lookups.patience(caller), lookups.awaited().first().copied())
        };
        let has_ended = |lookups: &Lookups| lookups.awaited().first() != oldest.as_ref();
        let is_late = match patience {
            Some(patience) => timeout(patience, lookups.wait_for(has_ended)).await.is_err(),
            None => false,
        };
        let lookups = lookups.borrow();
        let why = match &lookups.failed {
            Some((_, why)) if !is_late => why.clone(),
            // Without the name: it may be a part of a password that was not escaped.
            _ => format!("the DNS lookup of its host takes longer than {}", clock::in_ms(caller.within)),
        };
        if !lookups.has_addresses_for(caller) {
            return Err(io::Error::other(why));
        }
        let run_id = lookups.run_ids.get(&caller.port).filter(|_| !lookups.is_current_for(caller));
        let doubt = run_id.map(|run_id| Doubt { why, run_id: run_id.clone() });
        Ok(Found { addresses: lookups.last_good.clone(), doubt })
    }
}

impl Lookups {
    /// The running lookups that no later one has overtaken.
    fn awaited(&self) -> &[Instant] {
        let overtaken = self.running_since.partition_point(|began| Some(*began) < self.known_since);
        self.running_since.split_at(overtaken).1
    }

    /// Whether a lookup is due. If so, it counts as running.
    fn begin(&mut self, now: Instant, late: Duration) -> bool {
        let is_needed = match *self.awaited() {
            // Another thread's lookup may have begun and ended since `now`.
            [] => Some(now) > self.known_since,
            [only] => now.duration_since(only) > late,
            [.., newest] => now.duration_since(newest) > PAUSE_BETWEEN_REPEATS,
        };
        let is_due = is_needed
            && self.running_since.len() < LOOKUPS_MAX
            && self.failed.as_ref().is_none_or(|(at, _)| at.elapsed() >= PAUSE_AFTER_FAILURE);
        if is_due {
            self.running_since.push(now);
        }
        is_due
    }

    /// Keeps the answer, unless a later lookup has overtaken it.
    fn end(&mut self, began: Instant, now: Instant, answer: io::Result<Vec<SocketAddr>>) {
        self.running_since.retain(|since| *since != began);
        if Some(began) < self.known_since {
            return;
        }
        match answer.map_err(|error| error.to_string()) {
            Ok(addresses) => {
                (self.last_good, self.failed) = (addresses, None);
                (self.known_since, self.answered_at) = (Some(began), Some(now));
            }
            Err(why) => {
                // The address of a container that is gone soon belongs to another server, with other locks.
                if NO_SUCH_NAME.iter().any(|words| why.contains(words)) {
                    (self.last_good, self.known_since, self.answered_at) = (Vec::new(), Some(began), None);
                }
                self.failed = Some((now, why));
            }
        }
    }

    /// Whether the last answer came while the caller waited, or too late for a connection that the caller tries again.
    fn is_current_for(&self, caller: Caller) -> bool {
        let Some((began, answered)) = self.known_since.zip(self.answered_at) else { return false };
        let was_missed = answered.duration_since(began) > caller.within
            && self.tried_since.is_some_and(|tried| tried <= answered);
        let still_serves = self.failed.is_none() && caller.since <= answered + LATE_ANSWER_LASTS;
        caller.since <= answered || (was_missed && still_serves)
    }

    fn has_addresses_for(&self, caller: Caller) -> bool {
        !self.last_good.is_empty() && (self.is_current_for(caller) || self.run_ids.contains_key(&caller.port))
    }

    /// How long to wait for the lookup, if one runs. One that is late already delays no caller that has other addresses.
    /// A new repeat gets a moment, because DNS may have recovered and the server may have moved.
    fn patience(&self, caller: Caller) -> Option<Duration> {
        let within = caller.within;
        let for_oldest = within.saturating_sub(self.awaited().first()?.elapsed());
        let for_newest = (within / 4).saturating_sub(self.awaited().last()?.elapsed());
        Some(if self.has_addresses_for(caller) { for_oldest.max(for_newest) } else { within })
    }
}

/// For the connections that redis-rs opens itself.
impl redis::io::AsyncDNSResolver for Found {
    fn resolve<'a, 'b: 'a>(
        &'a self,
        _: &'b str,
        _: u16,
    ) -> redis::RedisFuture<'a, Box<dyn Iterator<Item = SocketAddr> + Send + 'a>> {
        Box::pin(async { Ok(Box::new(self.addresses.iter().copied()) as _) })
    }
}

#[cfg(test)]
mod tests {
    use std::sync::mpsc;

    use super::*;

    const SHORT: Duration = Duration::from_millis(10);
    const LONG: Duration = Duration::from_secs(60);

    fn at(last: u8) -> Vec<SocketAddr> {
        vec![([127, 0, 0, last], 0).into()]
    }

    fn caller(within: Duration) -> Caller {
        Caller { since: Instant::now(), within, port: 0 }
    }

    /// For a name that has led to a server.
    fn with_a_server() -> Lookups {
        Lookups { run_ids: [(0, "known".to_owned())].into(), ..Lookups::default() }
    }

    /// Starts a lookup that ends when it is sent its answer.
    fn stalled(host: &Host, late: Duration) -> mpsc::Sender<Vec<SocketAddr>> {
        let (tell, answer) = mpsc::channel();
        host.start_if_due(late, move || answer.recv().map_err(io::Error::other));
        tell
    }

    #[tokio::test]
    async fn one_lookup_runs_at_a_time_and_its_late_answer_serves() {
        let host =
            Host(watch::Sender::new(Lookups { tried_since: Some(Instant::now()), ..Lookups::default() }));
        let first = stalled(&host, LONG);
        assert!(host.found(caller(SHORT)).await.unwrap_err().to_string().contains("DNS lookup"));
        assert!(stalled(&host, LONG).send(at(9)).is_err(), "a second lookup runs");
        first.send(at(1)).unwrap();
        host.0.subscribe().wait_for(|lookups| lookups.running_since.is_empty()).await.unwrap();

        let second = stalled(&host, LONG);
        assert_eq!(host.found(caller(SHORT)).await.unwrap().addresses, at(1));
        second.send(at(2)).unwrap();
        assert_eq!(host.found(caller(LONG)).await.unwrap().addresses, at(2), "the server has moved");
    }

    #[tokio::test]
    async fn a_second_lookup_overtakes_one_that_is_late() {
        let host = Host(watch::Sender::new(with_a_server()));
        let first = stalled(&host, SHORT);
        host.found(caller(SHORT)).await.unwrap_err();
        let second = stalled(&host, SHORT);
        second.send(at(2)).unwrap();
        assert_eq!(host.found(caller(LONG)).await.unwrap().addresses, at(2));

        first.send(at(1)).unwrap();
        host.0.subscribe().wait_for(|lookups| lookups.running_since.is_empty()).await.unwrap();
        assert_eq!(
            host.found(caller(LONG)).await.unwrap().addresses,
            at(2),
            "the older answer has replaced the newer"
        );
    }

    #[tokio::test]
    async fn an_overtaken_lookup_does_not_hide_that_the_server_has_moved() {
        let mut lookups = with_a_server();
        let first = Instant::now();
        let (second, third) = (first + LONG, first + 2 * LONG);
        assert!(lookups.begin(first, SHORT) && lookups.begin(second, SHORT));
        lookups.end(second, second, Ok(at(1)));
        assert!(lookups.begin(third, 3 * LONG));
        tokio::time::sleep(SHORT).await;
        assert_eq!(lookups.patience(caller(SHORT)), Some(SHORT));
    }

    #[tokio::test]
    async fn a_caller_with_addresses_waits_for_a_new_repeat_but_not_for_a_late_lookup() {
        let mut lookups = Lookups { last_good: at(1), ..with_a_server() };
        assert!(lookups.begin(Instant::now(), SHORT));
        tokio::time::sleep(SHORT).await;
        assert_eq!(lookups.patience(caller(SHORT)), Some(Duration::ZERO));
        assert!(lookups.begin(Instant::now() + LONG, SHORT));
        assert_eq!(lookups.patience(caller(SHORT)), Some(SHORT / 4));
    }

    #[tokio::test]
    async fn a_repeat_that_fails_does_not_end_the_wait_for_the_first_lookup() {
        let host = Host::default();
        let first = stalled(&host, SHORT);
        let mut found = pin!(host.found(caller(LONG)));
        timeout(SHORT, &mut found).await.unwrap_err();
        drop(stalled(&host, SHORT));
        host.0.subscribe().wait_for(|lookups| lookups.failed.is_some()).await.unwrap();
        timeout(SHORT, &mut found).await.unwrap_err();
        first.send(at(1)).unwrap();
        assert_eq!(found.await.unwrap().addresses, at(1));
    }

    #[test]
    fn a_silent_name_server_gets_a_few_lookups_over_several_seconds() {
        let (mut lookups, start) = (Lookups::default(), Instant::now());
        let times = (0..10_000).map(|step| step * SHORT);
        let begun: Vec<_> = times.filter(|time| lookups.begin(start + *time, SHORT)).collect();
        assert_eq!(begun.len(), LOOKUPS_MAX);
        assert_eq!(begun.last().unwrap().as_secs(), 4);
    }

    #[tokio::test]
    async fn the_last_addresses_serve_until_the_name_is_gone() {
        let host = Host(watch::Sender::new(with_a_server()));
        host.record(Instant::now(), Ok(at(1)));
        host.record(Instant::now(), Err(io::Error::other("Temporary failure in name resolution")));
        let found = host.found(caller(LONG)).await.unwrap();
        assert_eq!((found.addresses, found.doubt.unwrap().run_id), (at(1), "known".to_owned()));
        let without_a_server = Caller { port: 1, ..caller(LONG) };
        assert!(host.found(without_a_server).await.unwrap_err().to_string().contains("Temporary failure"));
        // The system refuses this name without asking a name server.
        host.record(Instant::now(), ("", 0).to_socket_addrs().map(Iterator::collect));
        assert!(host.found(caller(LONG)).await.unwrap_err().to_string().contains("lookup"));
    }

    #[test]
    fn an_earlier_answer_is_current_only_if_a_connection_has_just_missed_it() {
        let began = Instant::now();
        let answered = began + 2 * SHORT;
        let missed = || {
            let mut lookups = Lookups { tried_since: Some(began), ..Lookups::default() };
            lookups.end(began, answered, Ok(at(1)));
            lookups
        };
        let next = Caller { since: answered + LATE_ANSWER_LASTS, within: SHORT, port: 0 };
        assert!(missed().is_current_for(next));
        assert!(!missed().is_current_for(Caller { since: next.since + SHORT, ..next }));
        assert!(!missed().is_current_for(Caller { within: LONG, ..next }));
        assert!(!Lookups { tried_since: Some(next.since), ..missed() }.is_current_for(next));
        assert!(!Lookups { failed: Some((next.since, String::new())), ..missed() }.is_current_for(next));
    }

    #[test]
    fn a_failure_is_followed_by_a_pause() {
        let failed = |at| Lookups { failed: Some((at, String::new())), ..Lookups::default() };
        assert!(!failed(Instant::now() + LONG).begin(Instant::now(), LONG));
        assert!(failed(Instant::now() - PAUSE_AFTER_FAILURE).begin(Instant::now(), LONG));
    }
}
