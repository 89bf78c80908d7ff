//! One voter: a single server, the primary that sentinels name, or a cluster.

use std::sync::atomic::AtomicBool;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use lockfence_core::clock::Instant;
use lockfence_quorum::{CauseKind, Failure, FailureKind};
use redis::Value;

use super::checks::Checks;
use super::cluster::Cluster;
use super::connect::Endpoint;
use super::identity::Identity;
use super::request::{Kind, Limit, Request};
use super::seat::SeatFinder;
use super::sentinel::{Primary, Sentinels};
use super::server::Server;
use super::slots::slot;
use super::wire::{Answer, line, refusal};
use super::{confirm, lookup};
use crate::driver::{deadline, left, sleep, timeout};
use crate::mutex::Mutex;

/// How often one request is redirected at most.
const HOPS_MAX: u32 = 8;
/// Pause before a request is sent again after a temporary refusal.
const PAUSE: Duration = Duration::from_millis(20);
/// How often a waiting request or a write checks that its server still has the key.
const WATCH_EVERY: Duration = Duration::from_millis(250);
/// How long slow DNS may keep restarting a write's timeout: one lookup for a sentinel or seed, and one for the primary.
const LOOKUPS_WITHIN: Duration = lookup::PATIENCE.saturating_mul(2);

/// A node, as configured.
#[derive(Clone, Debug)]
pub(crate) struct Target {
    /// Its address without secrets: the same at all clients that write it in the same way.
    pub(crate) name: String,
    pub(crate) topology: Topology,
}

/// How a node's servers are found.
#[derive(Clone, Debug)]
pub(crate) enum Topology {
    /// A server with that address.
    Single(Endpoint),
    /// The primary that the sentinels name.
    Sentinel(Sentinels),
    /// A cluster, of which these servers are known.
    Cluster(Vec<Endpoint>),
}

/// Finds the server that has a key now.
#[derive(Debug)]
enum Router {
    Fixed(Arc<Server>),
    Sentinel(Arc<Primary>),
    Cluster(Arc<Cluster>),
}

/// A voter, and its servers.
#[derive(Debug)]
pub(crate) struct Node {
    target: Target,
    router: Router,
    /// For a plain address, whether `HELLO` has shown a cluster.
    leads_to_cluster: Arc<OnceLock<bool>>,
    pub(crate) fencing: Fencing,
    /// When its module last refused `WAITED`, as 2.0.0 does.
    pub(crate) refused_waited_at: Mutex<Option<Instant>>,
}

/// What fenced commands have shown about a node.
#[derive(Debug, Default)]
pub(crate) struct Fencing {
    pub(crate) lacks_module: AtomicBool,
    pub(crate) has_script: AtomicBool,
    /// Whether it is a proxy, which may shard by key.
    pub(crate) is_proxy: OnceLock<bool>,
}

/// What to do about an answer that is not final.
enum Next {
    /// Send the request there.
    Redirect { to: Arc<Server>, asking: bool },
    /// The server is cut off from its cluster. Another one may know a successor.
    AskAnother(Arc<Server>),
    /// Send it again after a pause.
    Retry,
}

impl Node {
    /// `identity` is set for the nodes of a quorum.
    pub(crate) fn new(target: Target, identity: Option<Identity>) -> Self {
        let (checks, leads_to_cluster) =
            (Checks { identity, ..Checks::default() }, Arc::<OnceLock<bool>>::default());
        let router = match &target.topology {
            // Redirects could lead several nodes of a quorum to one server.
            Topology::Single(endpoint) if checks.identity.is_some() => {
                Router::Fixed(Server::new(endpoint.clone(), checks))
            }
            // It may turn out to be part of a cluster.
            Topology::Single(endpoint) => {
                let checks = Checks { is_cluster: Some(leads_to_cluster.clone()), ..checks };
                Router::Cluster(Cluster::new(std::slice::from_ref(endpoint), &checks).into())
            }
            Topology::Cluster(seeds) => Router::Cluster(Cluster::new(seeds, &checks).into()),
            Topology::Sentinel(sentinels) => Router::Sentinel(Primary::new(sentinels, checks).into()),
        };
        Self {
            target,
            router,
            leads_to_cluster,
            fencing: Fencing::default(),
            refused_waited_at: Mutex::default(),
        }
    }

    pub(crate) fn name(&self) -> &str {
        &self.target.name
    }

    pub(crate) const fn target(&self) -> &Target {
        &self.target
    }

    /// Whether it is known to be a cluster.
    pub(crate) fn is_cluster(&self) -> bool {
        match (&self.router, &self.target.topology) {
            (_, Topology::Cluster(_)) => true,
            (Router::Cluster(cluster), _) => cluster.has_several_servers(),
            _ => false,
        }
    }

    /// Whether `key` on this node and `other_key` on `other` are known to be on the same primary.
    pub(crate) fn has_key_beside(&self, key: &[u8], other: &Self, other_key: &[u8]) -> bool {
        let is_same_server = match (&self.target.topology, &other.target.topology) {
            _ if std::ptr::eq(self, other) => true,
            (Topology::Single(own), Topology::Single(others)) => own.is_like(others),
            _ => false,
        };
        is_same_server && (!(self.is_cluster() || other.is_cluster()) || slot(key) == slot(other_key))
    }

    /// All primaries: one, or those of a cluster, which is asked for them.
    pub(crate) async fn primaries(&self, within: Duration) -> Result<Vec<Arc<Server>>, Failure> {
        let request = Request::plain(["CLUSTER", "SLOTS"], within);
        let here = self.server(&request, 0).await?;
        let Router::Cluster(cluster) = &self.router else { return Ok(vec![here]) };
        match (self.send(request, b"").await?, &self.target.topology) {
            (Value::ServerError(_), Topology::Single(_)) => Ok(vec![here]),
            (slots, _) => cluster.primaries(&slots, &here).ok_or_else(|| {
                Failure::new(FailureKind::Refused, "the cluster names no servers for some of its slots")
                    .because(CauseKind::UnservedSlots)
            }),
        }
    }

    async fn server(&self, request: &Request, slot: u16) -> Result<Arc<Server>, Failure> {
        match &self.router {
            Router::Fixed(server) => Ok(server.clone()),
            Router::Sentinel(primary) => Box::pin(primary.server(request)).await,
            Router::Cluster(cluster) => {
                cluster.server(slot).ok_or_else(|| Failure::new(FailureKind::NotSent, "no server is known"))
            }
        }
    }

    /// Like [`Self::server`], but retries once for a write without a strict limit if a sentinel's DNS lookup is slow.
    async fn first_server(&self, request: &mut Request, slot: u16) -> Result<Arc<Server>, Failure> {
        let server = self.server(request, slot).await;
        if let (Router::Sentinel(primary), Err(_)) = (&self.router, &server)
            && primary.is_looking_up()
            && request.restart_limit()
        {
            return self.server(request, slot).await;
        }
        server
    }

    /// Sends `request`, which is about `key`, and follows redirects.
    pub(crate) fn send(&self, request: Request, key: &[u8]) -> impl Future<Output = Answer> {
        self.send_with(request, key, None)
    }

    /// As [`Self::send`]. A waiting request notes its connection in `finder`.
    pub(crate) async fn send_with(
        &self,
        mut request: Request,
        key: &[u8],
        finder: Option<&SeatFinder>,
    ) -> Answer {
        // After `until`, it tries no other server.
        let (slot, mut until) = (slot(key), deadline(request.within));
        let lookups_until = deadline(LOOKUPS_WITHIN);
        let mut server = self.first_server(&mut request, slot).await?;
        let mut answer = self.send_to(&server, &request, key, slot, finder).await;
        for hop in 0..HOPS_MAX {
            // Like a step of connecting, a redirect gets a fresh timeout, unless the request is a write.
            let is_redirect = answer.is_ok() && !request.is_write();
            let awaits_dns = write_awaits_dns(&request, &answer, &server) && !left(lookups_until).is_zero();
            let next = self.next(&answer, &server, &request, slot);
            let Some(next) = next.or(awaits_dns.then_some(Next::Retry)) else { break };
            // Restart a write's timeout, which DNS or the replies to earlier requests may have used up.
            if (answer.is_ok() || awaits_dns) && request.restart_limit() {
                until = deadline(request.within);
            }
            (server, request.asking) = match next {
                Next::AskAnother(to) if hop == 0 && !left(until).is_zero() => (to, false),
                Next::Redirect { to, asking } if is_redirect || !left(until).is_zero() => (to, asking),
                Next::Retry if left(until) > PAUSE => {
                    sleep(PAUSE).await;
                    (self.server(&request, slot).await?, false)
                }
                _ => break,
            };
            answer = self.send_to(&server, &request, key, slot, finder).await;
        }
        if let (Router::Cluster(cluster), Ok(_)) = (&self.router, &answer) {
            if self.is_cluster() {
                cluster.explore(&server);
            } else if self.leads_to_cluster.get() == Some(&true) {
                cluster.discover(&server);
            }
        }
        match (&self.router, answer) {
            // The servers of one cluster were given as a quorum.
            (Router::Fixed(_), Ok(Value::ServerError(error))) if error.code() == "MOVED" => {
                Err(Failure::new(FailureKind::Fatal, line(&error)).because(CauseKind::Moved))
            }
            (_, answer) => answer.map_err(|failure| self.with_address(failure, &server)),
        }
    }

    /// Adds the primary's address if the node's name lists only its sentinels.
    pub(crate) fn with_address(&self, failure: Failure, server: &Server) -> Failure {
        match self.router {
            Router::Sentinel(_) => failure.prefixed(server.endpoint().addr()),
            Router::Fixed(_) | Router::Cluster(_) => failure,
        }
    }

    async fn send_to(
        &self,
        server: &Arc<Server>,
        request: &Request,
        key: &[u8],
        slot: u16,
        finder: Option<&SeatFinder>,
    ) -> Answer {
        // In boxes, so that the futures of all other requests stay small.
        let answer = match request.kind {
            Kind::Write(_) if self.can_fail_over() => {
                let connected = Box::pin(self.watch(server.connected(request), server, request, slot));
                connected.await.ok_or_else(|| taken_over(FailureKind::NotSent))??;
                Box::pin(self.watch(confirm::send(server, request, key), server, request, slot)).await
            }
            Kind::Plain(_) | Kind::Write(_) => Some(confirm::send(server, request, key).await),
            Kind::Durable(_) => Some(Box::pin(confirm::send_durable(server, request, key)).await),
            Kind::Waiting(_) => {
                Box::pin(self.watch(server.send_waiting(request, finder), server, request, slot)).await
            }
        };
        answer.ok_or_else(|| taken_over(FailureKind::Unknown))?
    }

    fn can_fail_over(&self) -> bool {
        matches!(self.router, Router::Sentinel(_)) || self.is_cluster()
    }

    /// Waits for the server; `None` if it is replaced meanwhile. An old primary may hang, or not know of the failover.
    async fn watch<T>(
        &self,
        answer: impl Future<Output = T>,
        server: &Arc<Server>,
        request: &Request,
        slot: u16,
    ) -> Option<T> {
        let (mut waiting, is_write) = (std::pin::pin!(answer), request.is_write());
        loop {
            if let Some(answer) = timeout(WATCH_EVERY, &mut waiting).await {
                return Some(answer);
            }
            let current = match &self.router {
                Router::Sentinel(_) => self.server(request, slot).await.ok(),
                // The server is still working through earlier writes, and will redirect this one if the slot has moved.
                Router::Cluster(_) if is_write && is_answering(server) => None,
                Router::Cluster(cluster) if !request.asking => {
                    // Only a slow write suggests a hung server. A waiter is expected to block.
                    if is_write {
                        cluster.look_beyond(server, slot);
                    }
                    // A primary that has only lost this slot will redirect the write.
                    cluster.owner(slot).filter(|_| !(is_write && cluster.is_primary(server)))
                }
                Router::Fixed(_) | Router::Cluster(_) => None,
            };
            if current.is_some_and(|current| !Arc::ptr_eq(&current, server)) {
                return None;
            }
        }
    }

    fn next(&self, answer: &Answer, server: &Arc<Server>, request: &Request, slot: u16) -> Option<Next> {
        match (&self.router, answer, refusal(answer)) {
            (Router::Sentinel(_), _, Some(error)) if error.code() == "READONLY" => Some(Next::Retry),
            (Router::Cluster(cluster), _, Some(error)) => match error.code() {
                "TRYAGAIN" => Some(Next::Retry),
                "MOVED" => cluster.follow(error, server).map(|to| Next::Redirect { to, asking: false }),
                "ASK" => cluster.follow(error, server).map(|to| Next::Redirect { to, asking: true }),
                "CLUSTERDOWN" | "READONLY" | "MASTERDOWN" => {
                    cluster.turn_from(server, slot).map(Next::AskAnother)
                }
                _ => None,
            },
            (Router::Cluster(cluster), Ok(_), None) if !request.asking => {
                cluster.confirm(slot, server);
                None
            }
            // `Refused` comes from the limit on connections, and says nothing about the server.
            (Router::Cluster(cluster), Err(failure), None) if failure.kind != FailureKind::Refused => {
                let to = cluster.turn_from(server, slot)?;
                (failure.kind == FailureKind::NotSent).then_some(Next::Redirect { to, asking: false })
            }
            _ => None,
        }
    }
}

/// Whether a write without a strict limit was not sent, and its connection still waits for DNS.
fn write_awaits_dns(request: &Request, answer: &Answer, server: &Server) -> bool {
    matches!(answer, Err(Failure { kind: FailureKind::NotSent, .. }))
        && matches!(request.kind, Kind::Write(Limit { is_patient: true, .. }))
        && server.line(true).is_looking_up()
}

fn is_answering(server: &Server) -> bool {
    server.line(true).connection().is_some_and(|data| data.has_answered_within(WATCH_EVERY))
}

fn taken_over(kind: FailureKind) -> Failure {
    Failure::new(kind, "another server has taken over")
}
