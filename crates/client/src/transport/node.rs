//! One node: a server, the server that sentinels name as the primary, or a cluster.

use std::sync::Arc;
use std::time::Duration;

use redis::ServerError;
use tokio::time::Instant;

use super::cluster::{Cluster, Redirect, slot};
use super::connect::Server;
use super::identity::Identity;
use super::pool::{ConnectionPool, Endpoint, Request, deadline};
use super::sentinel::Sentinels;
use super::wire::{Answer, refusal};
use crate::quorum::{Failure, FailureKind};

/// How often one request is redirected at most.
const HOPS_MAX: u32 = 8;
/// Pause before a request is sent again after a temporary refusal.
const PAUSE: Duration = Duration::from_millis(20);

/// A node, as configured.
#[derive(Clone, Debug)]
pub(crate) struct Target {
    /// Its address without secrets: the same at all clients that write it in the same way.
    pub(crate) name: String,
    pub(crate) place: Place,
}

/// Where a node is.
#[derive(Clone, Debug)]
pub(crate) enum Place {
    /// A server with that address.
    Server(Server),
    /// The primary that the sentinels name.
    Sentinel(Sentinels),
    /// A cluster, of which these servers are known.
    Cluster(Vec<Server>),
}

/// How requests reach a node.
#[derive(Debug)]
enum Transport {
    Server(Arc<ConnectionPool>),
    /// The pool asks the sentinels for each connection.
    Sentinel(Arc<ConnectionPool>),
    Cluster(Box<Cluster>),
}

/// A node and the connections to it.
#[derive(Debug)]
pub(crate) struct Node {
    target: Target,
    transport: Option<Transport>,
}

/// How to send one request.
#[derive(Clone, Copy)]
struct Route {
    slot: u16,
    until: Option<Instant>,
    /// Set if the request needs its own connection: how long opening one may take.
    alone: Option<Duration>,
}

impl Route {
    async fn send(self, pool: &ConnectionPool, request: &Request) -> Answer {
        let left = self.until.map(left);
        match self.alone {
            Some(connect_within) => pool.send_alone(request, connect_within, left).await,
            None => pool.send(request, left.unwrap_or(Duration::MAX)).await,
        }
    }
}

/// What to do about an answer.
enum Next {
    Take,
    /// Send the request there.
    Redirect {
        to: Arc<ConnectionPool>,
        asking: bool,
    },
    /// Send it again after a pause.
    Retry,
}

impl Node {
    /// `identity` is set for the nodes of a quorum.
    pub(crate) fn new(target: Target, identity: Option<Identity>) -> Self {
        let pool = |endpoint, identity| Arc::new(ConnectionPool::new(endpoint, identity));
        let transport = match &target.place {
            Place::Server(info) => Some(Transport::Server(pool(Endpoint::Fixed(info.clone()), identity))),
            Place::Sentinel(sentinels) => {
                Some(Transport::Sentinel(pool(Endpoint::Primary(sentinels.clone()), identity)))
            }
            Place::Cluster(seeds) => {
                Cluster::new(seeds, identity.as_ref()).map(|cluster| Transport::Cluster(Box::new(cluster)))
            }
        };
        Self { target, transport }
    }

    pub(crate) fn name(&self) -> &str {
        &self.target.name
    }

    pub(crate) const fn target(&self) -> &Target {
        &self.target
    }

    /// Sends `request`, which is about `key`, on a shared connection.
    pub(crate) async fn send(&self, request: impl Into<Request>, key: &[u8], within: Duration) -> Answer {
        let route = Route { slot: slot(key), until: Some(deadline(within)), alone: None };
        self.carry_out(request.into(), route).await
    }

    /// Sends `request`, which is about `key`, on a connection of its own, which closes if this future is dropped.
    pub(crate) async fn send_alone(
        &self,
        request: impl Into<Request>,
        key: &[u8],
        connect_within: Duration,
        within: Option<Duration>,
    ) -> Answer {
        let route = Route { slot: slot(key), until: within.map(deadline), alone: Some(connect_within) };
        self.carry_out(request.into(), route).await
    }

    /// All servers that have keys: one, or those of a cluster, which is asked for them.
    pub(crate) async fn servers(&self, within: Duration) -> Result<Vec<Arc<ConnectionPool>>, Failure> {
        let here = self.pool(0).ok_or_else(no_server)?;
        let Some(Transport::Cluster(cluster)) = &self.transport else { return Ok(vec![here]) };
        let mut cmd = redis::cmd("CLUSTER");
        cmd.arg("SLOTS");
        let slots = self.send(cmd, b"", within).await?;
        cluster.primaries(&slots, &here).ok_or_else(|| {
            Failure::new(FailureKind::Refused, "the cluster names no servers for some of its slots")
        })
    }

    fn pool(&self, slot: u16) -> Option<Arc<ConnectionPool>> {
        match self.transport.as_ref()? {
            Transport::Server(pool) | Transport::Sentinel(pool) => Some(pool.clone()),
            Transport::Cluster(cluster) => cluster.pool(slot),
        }
    }

    /// Sends `request`, and follows redirects while there is time.
    async fn carry_out(&self, mut request: Request, route: Route) -> Answer {
        let mut pool = self.pool(route.slot).ok_or_else(no_server)?;
        let mut answer = route.send(&pool, &request).await;
        for _ in 0..HOPS_MAX {
            let next = self.next(&answer, &pool, route.slot);
            if matches!(next, Next::Take) || route.until.is_some_and(|until| left(until) <= PAUSE) {
                break;
            }
            match next {
                Next::Redirect { to, asking } => (pool, request.asking) = (to, asking),
                Next::Retry | Next::Take => tokio::time::sleep(PAUSE).await,
            }
            answer = route.send(&pool, &request).await;
        }
        answer
    }

    fn next(&self, answer: &Answer, pool: &Arc<ConnectionPool>, slot: u16) -> Next {
        match (&self.transport, refusal(answer)) {
            // The pool opens a new connection, and so asks the sentinels again.
            (Some(Transport::Sentinel(_)), Some(error)) if error.code() == "READONLY" => Next::Retry,
            (Some(Transport::Cluster(cluster)), error) => next_in(cluster, answer, error, pool, slot),
            _ => Next::Take,
        }
    }
}

fn next_in(
    cluster: &Cluster,
    answer: &Answer,
    error: Option<&ServerError>,
    pool: &Arc<ConnectionPool>,
    slot: u16,
) -> Next {
    let redirect = error.and_then(Redirect::of);
    match (redirect, error) {
        (Some(Redirect::TryAgain), _) => return Next::Retry,
        (Some(redirect), _) => {
            if let Some(to) = cluster.follow(redirect, pool) {
                return Next::Redirect { to, asking: matches!(redirect, Redirect::Ask { .. }) };
            }
        }
        (None, Some(error)) if matches!(error.code(), "CLUSTERDOWN" | "READONLY" | "MASTERDOWN") => {
            cluster.forget(slot, pool);
        }
        (None, _) => {}
    }
    if let Err(failure) = answer {
        cluster.forget(slot, pool);
        let other = cluster.pool(slot).filter(|other| !Arc::ptr_eq(other, pool));
        if let (FailureKind::NotSent, Some(to)) = (failure.kind, other) {
            return Next::Redirect { to, asking: false };
        }
    }
    Next::Take
}

fn no_server() -> Failure {
    Failure::new(FailureKind::NotSent, "no server is known")
}

fn left(until: Instant) -> Duration {
    until.saturating_duration_since(Instant::now())
}
