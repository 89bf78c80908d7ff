//! Looks up host names: one lookup for each host at a time, in the whole process.
//!
//! The system's resolver blocks, and cannot be cancelled. So a lookup has a thread of its own, where it delays neither the
//! program's `spawn_blocking` nor the end of a runtime. An answer that is too late for one connection serves the next.

use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr, ToSocketAddrs as _};
use std::time::{Duration, Instant};
use std::{io, thread};

use tokio::sync::watch;
use tokio::time::timeout;

use crate::clock;
use crate::mutex::Mutex;

/// Without it, each lock of a quorum would ask for the name of a node that is gone.
const PAUSE_AFTER_FAILURE: Duration = Duration::from_millis(200);
/// With more hosts than this, their last addresses are forgotten.
const HOSTS_MAX: usize = 4_096;
/// How glibc and musl say that a name has no address. The standard library keeps only the text of their errors.
const NO_SUCH_NAME: [&str; 4] = ["not known", "No address", "does not resolve", "no usable address"];

static HOSTS: Mutex<BTreeMap<String, Host>> = Mutex::new(BTreeMap::new());

/// The addresses to connect to. There is at least one.
#[derive(Debug)]
pub(super) struct Found {
    pub(super) addresses: Vec<SocketAddr>,
    /// Why they are from an earlier lookup.
    pub(super) failure: Option<String>,
}

#[derive(Clone, Default)]
struct Host(watch::Sender<Lookups>);

#[derive(Default)]
struct Lookups {
    running_since: Option<Instant>,
    last_good: Vec<SocketAddr>,
    /// When and why the last lookup failed, if it did.
    failed: Option<(Instant, String)>,
}

/// Each call looks the name up again, so that it finds a server that has moved.
pub(super) async fn find(name: &str, port: u16, within: Duration) -> io::Result<Found> {
    if let Ok(address) = name.parse::<IpAddr>() {
        return Ok(Found { addresses: vec![(address, port).into()], failure: None });
    }
    let (host, name) = (Host::named(name), name.to_owned());
    host.start_if_due(move || Ok((name, 0).to_socket_addrs()?.collect()));
    let mut found = host.found(within).await?;
    found.addresses.iter_mut().for_each(|address| address.set_port(port));
    Ok(found)
}

impl Host {
    fn named(name: &str) -> Self {
        let mut hosts = HOSTS.lock();
        if hosts.len() > HOSTS_MAX {
            hosts.retain(|_, host| host.0.sender_count() > 1);
        }
        hosts.entry(name.to_owned()).or_default().clone()
    }

    fn start_if_due(&self, look_up: impl FnOnce() -> io::Result<Vec<SocketAddr>> + Send + 'static) {
        if !self.0.send_if_modified(Lookups::begin) {
            return;
        }
        let (host, thread) = (self.clone(), thread::Builder::new().name("lockfence-dns".to_owned()));
        if let Err(error) = thread.spawn(move || host.record(look_up())) {
            self.record(Err(io::Error::other(format!("no thread for the DNS lookup: {error}"))));
        }
    }

    fn record(&self, answer: io::Result<Vec<SocketAddr>>) {
        self.0.send_modify(|lookups| {
            lookups.running_since = None;
            match answer.map_err(|error| error.to_string()) {
                Ok(addresses) => (lookups.last_good, lookups.failed) = (addresses, None),
                Err(why) => {
                    // The address of a container that is gone soon belongs to another server, with other locks.
                    if NO_SUCH_NAME.iter().any(|words| why.contains(words)) {
                        lookups.last_good.clear();
                    }
                    lookups.failed = Some((Instant::now(), why));
                }
            }
        });
    }

    async fn found(&self, within: Duration) -> io::Result<Found> {
        let mut lookups = self.0.subscribe();
        let patience = lookups.borrow_and_update().patience(within);
        let is_late = match patience {
            Some(patience) => timeout(patience, lookups.changed()).await.is_err(),
            None => false,
        };
        let lookups = lookups.borrow();
        let failure = if is_late {
            // Without the name: it may be a part of a password that was not escaped.
            Some(format!("the DNS lookup of its host takes longer than {}", clock::in_ms(within)))
        } else {
            lookups.failed.as_ref().map(|(_, why)| why.clone())
        };
        if lookups.last_good.is_empty() {
            return Err(failure.map_or_else(|| io::ErrorKind::AddrNotAvailable.into(), io::Error::other));
        }
        Ok(Found { addresses: lookups.last_good.clone(), failure })
    }
}

impl Lookups {
    /// Whether a lookup is due. If so, it counts as running.
    fn begin(&mut self) -> bool {
        let is_due = self.running_since.is_none()
            && self.failed.as_ref().is_none_or(|(at, _)| at.elapsed() >= PAUSE_AFTER_FAILURE);
        if is_due {
            self.running_since = Some(Instant::now());
        }
        is_due
    }

    /// How long to wait for the lookup, if one runs. One that is late already delays no caller that has other addresses.
    fn patience(&self, within: Duration) -> Option<Duration> {
        let spent = self.running_since?.elapsed();
        Some(if self.last_good.is_empty() { within } else { within.saturating_sub(spent) })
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

    /// Starts a lookup that ends when it is sent its answer.
    fn stalled(host: &Host) -> mpsc::Sender<Vec<SocketAddr>> {
        let (tell, answer) = mpsc::channel();
        host.start_if_due(move || answer.recv().map_err(io::Error::other));
        tell
    }

    #[tokio::test]
    async fn one_lookup_runs_at_a_time_and_its_late_answer_serves() {
        let host = Host::default();
        let first = stalled(&host);
        assert!(host.found(SHORT).await.unwrap_err().to_string().contains("DNS lookup"));
        assert!(stalled(&host).send(at(9)).is_err(), "a second lookup runs");
        first.send(at(1)).unwrap();
        host.0.subscribe().wait_for(|lookups| lookups.running_since.is_none()).await.unwrap();

        let second = stalled(&host);
        assert_eq!(host.found(SHORT).await.unwrap().addresses, at(1));
        second.send(at(2)).unwrap();
        assert_eq!(host.found(LONG).await.unwrap().addresses, at(2), "the server has moved");
    }

    #[tokio::test]
    async fn the_last_addresses_serve_until_the_name_is_gone() {
        let host = Host::default();
        host.record(Ok(at(1)));
        host.record(Err(io::Error::other("Temporary failure in name resolution")));
        assert_eq!(host.found(LONG).await.unwrap().addresses, at(1));
        // The system refuses this name without asking a name server.
        host.record(("", 0).to_socket_addrs().map(Iterator::collect));
        assert!(host.found(LONG).await.unwrap_err().to_string().contains("lookup"));
    }

    #[test]
    fn a_failure_is_followed_by_a_pause() {
        let failed = |at| Lookups { failed: Some((at, String::new())), ..Lookups::default() };
        assert!(!failed(Instant::now() + LONG).begin());
        assert!(failed(Instant::now() - PAUSE_AFTER_FAILURE).begin());
    }
}
