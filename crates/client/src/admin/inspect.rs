//! What the servers of a node, and their replicas, say about themselves.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::ops::RangeInclusive;
use std::time::{Duration, SystemTime};

use futures_util::future::join_all;
use redis::{ConnectionAddr, Value};

use super::ask::{Fields, ask, fields, primaries};
use super::members::{self, ClusterReport, SentinelReport};
use super::state::NoAnswer;
use crate::transport::checks::Checks;
use crate::transport::connect::Endpoint;
use crate::transport::node::{Node, Topology};
use crate::transport::server::Server;

/// How far to follow replicas of replicas.
const GENERATIONS: usize = 4;
/// The server's commands that `lockfence.replica-wait-ms` may need.
const COMMANDS: &str = "ROLE WAIT REPLCONF CLUSTER";
const SECTIONS: &str = "server memory persistence stats commandstats replication lockfence";
const SETTINGS: &str =
    "*append* databases io-threads replica-* cluster-* repl-ping-replica-period tls-replication lockfence.*";

/// `Full` also inspects shards without slots.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Depth {
    Quick,
    Full,
}

/// The result of inspecting one server, which can be a primary or a replica.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Inspected {
    /// The server's `host:port`, or the path of its Unix socket.
    pub address: String,
    /// Whether this server was discovered as another server's replica.
    pub replica: bool,
    /// The address of this server's primary, or `None` if this server was not discovered as a replica.
    pub replica_of: Option<String>,
    /// The server's state and settings, or the reason why it could not be queried.
    pub report: Result<Report, NoAnswer>,
    /// The sentinels' view of this server. `None` unless it is a primary that was found through Sentinel.
    pub sentinels: Option<Result<SentinelReport, NoAnswer>>,
    /// This server's view of its cluster. `None` unless it is a cluster primary.
    pub cluster: Option<Result<ClusterReport, NoAnswer>>,
    /// For a cluster primary, the address and report of each replica that is reachable but not connected to the primary.
    pub unconnected: Vec<(String, Report)>,
    /// Whether the server's cluster shard owns no slots. Only [`inspect_fully`](super::Admin::inspect_fully) finds such servers.
    pub in_empty_shard: bool,
}

/// A server's state and settings. A field holds an error if the server rejected the command that provides it.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Report {
    /// Whether the lockfence module is loaded.
    pub has_module: bool,
    /// The fields of `INFO server memory persistence stats commandstats replication lockfence`, or of `INFO` before Redis 7.
    pub info: Result<BTreeMap<String, String>, NoAnswer>,
    /// The local time just before and after the `INFO` request, for estimating the server's clock offset.
    pub asked: RangeInclusive<SystemTime>,
    /// The `CONFIG GET` values for the AOF, databases, I/O threads, replication, the cluster and the module.
    pub settings: Result<BTreeMap<String, String>, NoAnswer>,
    /// Which of `ROLE`, `WAIT`, `REPLCONF` and `CLUSTER` are renamed or disabled.
    pub renamed: Result<Vec<String>, NoAnswer>,
    /// Whether a sentinel is connected to the server.
    pub has_sentinel: Result<bool, NoAnswer>,
}

impl Report {
    /// Returns `standalone`, `cluster` or `sentinel`, or `None` if the server rejected `INFO`.
    #[must_use]
    pub fn mode(&self) -> Option<&str> {
        let info = self.info.as_ref().ok()?;
        // Valkey has renamed the field.
        info.get("redis_mode").or_else(|| info.get("server_mode")).map(String::as_str)
    }
}

pub(super) async fn all(node: &Node, depth: Depth, within: Duration) -> Result<Vec<Inspected>, NoAnswer> {
    // Use a new `Node` without the identity check, which would reject a server that two quorum nodes share.
    let node = Node::new(node.target().clone(), None);
    let primaries =
        Vec::from_iter(primaries(&node, within).await?.iter().map(|server| server.endpoint().clone()));
    let sentinels = match &node.target().topology {
        Topology::Sentinel(group) => {
            Some(members::of_sentinels(&group.sentinels, &group.primary, within).await)
        }
        Topology::Single(_) | Topology::Cluster(_) => None,
    };
    let mut found = with_replicas(&primaries, within).await;
    if let Some(first) = found.first_mut() {
        first.sentinels = sentinels;
    }
    if depth == Depth::Full {
        let empty = with_replicas(&empty_primaries(&primaries, &found), within).await;
        // `CLUSTER NODES` briefly lists a new replica as a primary.
        let empty = empty.into_iter().filter(|server| server.replica || !says_it_is_replica(server));
        found.extend(empty.map(|server| Inspected { in_empty_shard: true, ..server }));
    }
    Ok(found)
}

/// The primaries without slots, according to the first `CLUSTER NODES` reply.
fn empty_primaries(primaries: &[Endpoint], found: &[Inspected]) -> Vec<Endpoint> {
    let table = found.iter().find_map(|server| server.cluster.as_ref()?.as_ref().ok());
    let addresses = table.into_iter().flat_map(|table| &table.empty);
    let endpoints = addresses.filter_map(|address| listed_at(primaries.first()?, address));
    endpoints.filter(|one| found.iter().all(|other| other.address != one.addr().to_string())).collect()
}

fn says_it_is_replica(server: &Inspected) -> bool {
    let info = server.report.as_ref().ok().and_then(|report| report.info.as_ref().ok());
    info.and_then(|info| info.get("role")).is_some_and(|role| role != "master")
}

/// The server at `host:port`, with the login of `known`.
fn listed_at(known: &Endpoint, address: &str) -> Option<Endpoint> {
    let (host, port) = address.rsplit_once(':')?;
    Some(known.at(host, port.parse().ok()?))
}

async fn with_replicas(primaries: &[Endpoint], within: Duration) -> Vec<Inspected> {
    let mut endpoints = Vec::from_iter(primaries.iter().map(|primary| (primary.clone(), None)));
    let mut found = Vec::new();
    for generation in 0..GENERATIONS {
        let reports = join_all(endpoints.iter().map(|(endpoint, _)| report(endpoint, within))).await;
        for ((endpoint, replica_of), report) in std::mem::take(&mut endpoints).into_iter().zip(reports) {
            let address = endpoint.addr().to_string();
            let info = report.as_ref().ok().and_then(|report| report.info.as_ref().ok());
            let connected = info.map(|info| replicas(&endpoint, info)).unwrap_or_default();
            let (mut cluster, mut unconnected) = (None, Vec::new());
            if generation == 0 && report.as_ref().is_ok_and(|report| report.mode() == Some("cluster")) {
                cluster = Some(members::of_cluster(&endpoint, within).await);
            }
            if let Some(Ok(table)) = &cluster {
                unconnected = ask_unconnected(&endpoint, table, &connected, within).await;
            }
            endpoints.extend(connected.into_iter().map(|replica| (replica, Some(address.clone()))));
            found.push(Inspected {
                address,
                replica: generation > 0,
                replica_of,
                report,
                sentinels: None,
                cluster,
                unconnected,
                in_empty_shard: false,
            });
        }
    }
    found
}

async fn ask_unconnected(
    primary: &Endpoint,
    table: &ClusterReport,
    connected: &[Endpoint],
    within: Duration,
) -> Vec<(String, Report)> {
    if table.replicas.len() <= connected.len() {
        return Vec::new();
    }
    let running = table.replicas.iter().filter(|replica| !replica.is_down);
    let endpoints = running.filter_map(|replica| listed_at(primary, &replica.address));
    let others = endpoints.filter(|one| connected.iter().all(|other| other.addr() != one.addr()));
    let ask = |one: Endpoint| async move { Some((one.addr().to_string(), report(&one, within).await.ok()?)) };
    join_all(others.map(ask)).await.into_iter().flatten().collect()
}

async fn report(endpoint: &Endpoint, within: Duration) -> Result<Report, NoAnswer> {
    let server = Server::new(endpoint.clone(), Checks::default());
    // A server says that it does not know a command before it checks any permission.
    let probe = ask::<Value>(&server, "LOCK.INFO lockfence", within).await?;
    let has_module = !probe.is_err_and(|refusal| refusal.kind().is_unknown_command());
    let before = SystemTime::now();
    let info = match ask::<String>(&server, &format!("INFO {SECTIONS}"), within).await? {
        // Before Redis 7, INFO takes at most one section.
        Err(refusal) if refusal.cause.contains("syntax error") => ask(&server, "INFO", within).await?,
        answer => answer,
    };
    let asked = before..=SystemTime::now();
    let settings = ask(&server, &format!("CONFIG GET {SETTINGS}"), within).await?;
    let known = ask::<Vec<Value>>(&server, &format!("COMMAND INFO {COMMANDS}"), within).await?;
    let renamed = known.map(|known| {
        let unknown = COMMANDS.split(' ').zip(known).filter(|(_, details)| *details == Value::Nil);
        unknown.map(|(name, _)| name.to_owned()).collect()
    });
    let listeners = ask::<(String, u64)>(&server, "PUBSUB NUMSUB __sentinel__:hello", within).await?;
    let has_sentinel = listeners.map(|(_, count)| count > 0);
    let info = info.map(|text| fields(&text));
    Ok(Report { has_module, info, asked, settings, renamed, has_sentinel })
}

fn replicas(primary: &Endpoint, info: &Fields) -> Vec<Endpoint> {
    let lines = (0..info.len()).filter_map(|index| info.get(&format!("slave{index}")));
    lines.filter_map(|line| replica(primary, line)).collect()
}

/// From `ip=10.0.0.2,port=6379,state=online,…`.
fn replica(primary: &Endpoint, line: &str) -> Option<Endpoint> {
    let part = |name| line.split(',').find_map(|part| part.strip_prefix(name));
    // Backup tools are listed with port 0.
    let (ip, port) = (part("ip=")?, part("port=")?.parse().ok().filter(|port| *port != 0)?);
    let is_loopback = ip.parse::<IpAddr>().is_ok_and(|ip| ip.is_loopback());
    let replica = match primary.addr() {
        // A loopback address means the primary's host, unless the port is also the primary's.
        ConnectionAddr::Tcp(host, own) | ConnectionAddr::TcpTls { host, port: own, .. }
            if is_loopback && port != *own =>
        {
            primary.at(host, port)
        }
        _ => primary.at(ip, port),
    };
    (replica.addr() != primary.addr()).then_some(replica)
}
