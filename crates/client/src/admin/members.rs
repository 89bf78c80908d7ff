//! The servers that sentinels and clusters list. They also remember servers that are down.

use std::collections::BTreeSet;
use std::ops::RangeInclusive;
use std::sync::Arc;
use std::time::Duration;

use crc::{CRC_16_XMODEM, Crc};
use futures_util::future::join_all;
use redis::Value;

use super::ask::{Fields, ask, fields};
use super::state::NoAnswer;
use crate::transport::checks::Checks;
use crate::transport::connect::Endpoint;
use crate::transport::server::Server;
use crate::transport::wire::{bytes, field};

/// With `extended-redis-compatibility`, every Valkey answers `HELLO` as this version of Redis.
const FORKED_VERSION: &[u8] = b"7.2.4";
const SLOTS: u16 = 16_384;

/// A replica or a sentinel, as listed by a sentinel or by `CLUSTER NODES`.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Listed {
    /// The server's `host:port`, or its node ID if the cluster has no address for it.
    pub address: String,
    /// Whether the server is flagged as down.
    pub is_down: bool,
    /// Whether the sentinel or cluster node that lists this server has no connection to it. The server may be new, or may have
    /// failed without being flagged as down yet.
    pub is_unreached: bool,
}

/// The sentinels' view of a primary, including replicas and sentinels that are down.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct SentinelReport {
    /// The name under which the sentinels monitor the primary.
    pub master_name: String,
    /// The `host:port` of each sentinel.
    pub addresses: Vec<String>,
    /// The number of replicas that the first responding sentinel lists, including those that are down.
    pub replicas: usize,
    /// The address of each sentinel that has answered, and the replicas that it lists.
    pub lists: Vec<(String, Vec<Listed>)>,
    /// The addresses of sentinels that did not reply, and that another sentinel also reports as down or disconnected.
    pub down: Vec<String>,
    /// The address of each sentinel, and its `quorum` setting: how many sentinels must agree that the primary is down.
    pub quorums: Vec<(String, Result<u32, NoAnswer>)>,
    /// The address, settings and version of each sentinel that replied.
    pub details: Vec<(String, SentinelDetails)>,
}

/// A sentinel's settings and version.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct SentinelDetails {
    /// The sentinel's `down-after-milliseconds` for the primary, or `None` if `SENTINEL MASTER` was rejected.
    pub down_after_ms: Option<i64>,
    /// The sentinel's `failover-timeout` for the primary, or `None` if `SENTINEL MASTER` was rejected.
    pub failover_timeout_ms: Option<i64>,
    /// The sentinel's Valkey version, such as `9.1.0`, or `None` if it runs Redis.
    pub valkey_version: Result<Option<String>, NoAnswer>,
    /// The other sentinels that this one knows, including those that are down.
    pub peers: Vec<Listed>,
}

/// A primary's view of its cluster, from `CLUSTER NODES`.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct ClusterReport {
    /// The replicas of the inspected primary.
    pub replicas: Vec<Listed>,
    /// The primaries that are down. A primary that was replaced stays in this list until it returns as a replica.
    pub down: Vec<String>,
    /// The number of primaries that own slots. Only these vote in a failover.
    pub voters: usize,
    /// How many of the voters the inspected primary is connected to and does not flag as down, including itself.
    pub reachable_voters: usize,
    /// A hash tag, without its braces, that maps to one of the inspected primary's slots. `None` if the primary has no slots.
    pub hash_tag: Option<String>,
    /// The primaries that have no slots, and are not down.
    pub(super) empty: Vec<String>,
}

/// Queries all sentinels. A sentinel does not list itself, so the first one's announced address comes from the others' lists.
pub(super) async fn of_sentinels(
    named: &[Endpoint],
    primary: &str,
    within: Duration,
) -> Result<SentinelReport, NoAnswer> {
    let (first, view) = first_view(named, primary, within).await?;
    let endpoint = |other: &Fields| Some(first.at(other.get("ip")?, other.get("port")?.parse().ok()?));
    let others: Vec<Endpoint> = view.sentinels.iter().filter_map(endpoint).collect();
    let answers = join_all(others.iter().map(|other| View::of(other, primary, within))).await;
    let mut addresses: Vec<String> = others.iter().map(|other| other.addr().to_string()).collect();
    let quorums = answers.iter().map(|view| view.as_ref().map_err(Clone::clone)?.quorum.clone());
    let mut quorums: Vec<_> = addresses.iter().cloned().zip(quorums).collect();
    let answered =
        addresses.iter().zip(answers).filter_map(|(address, view)| Some((address.clone(), view.ok()?)));
    let mut views: Vec<(String, View)> = answered.collect();

    let is_first = |one: &&Fields| view.sentinels.iter().all(|other| other.get("runid") != one.get("runid"));
    let candidates = views.iter().flat_map(|(_, view)| &view.sentinels).filter(is_first);
    // The others may also remember a dead sentinel that the first one has never known.
    let named = first.addr().to_string();
    let may_be_first =
        |one: &&Fields| !is_lost(one) || address(one).rsplit(':').next() == named.rsplit(':').next();
    let own =
        candidates.filter(may_be_first).min_by_key(|one| is_lost(one)).map_or_else(|| named.clone(), address);
    let replicas = view.replicas.len();
    addresses.push(own.clone());
    quorums.push((own.clone(), view.quorum.clone()));
    views.push((own, view));

    let lost = views.iter().flat_map(|(_, view)| &view.sentinels).filter(|one| is_lost(one)).map(address);
    let down: BTreeSet<String> =
        lost.filter(|lost| views.iter().all(|(address, _)| address != lost)).collect();
    let details = views.iter().map(|(address, view)| (address.clone(), view.details.clone())).collect();
    let lists = views.into_iter().map(|(address, view)| (address, view.replicas)).collect();
    Ok(SentinelReport {
        master_name: primary.to_owned(),
        addresses,
        replicas,
        lists,
        down: down.into_iter().collect(),
        quorums,
        details,
    })
}

/// What one sentinel lists.
struct View {
    replicas: Vec<Listed>,
    sentinels: Vec<Fields>,
    quorum: Result<u32, NoAnswer>,
    details: SentinelDetails,
}

impl View {
    async fn of(sentinel: &Endpoint, primary: &str, within: Duration) -> Result<Self, NoAnswer> {
        let server = Server::new(sentinel.clone(), Checks::default());
        let replicas: Vec<Fields> = ask(&server, &format!("SENTINEL REPLICAS {primary}"), within).await??;
        let sentinels: Vec<Fields> = ask(&server, &format!("SENTINEL SENTINELS {primary}"), within).await??;
        let settings = ask::<Fields>(&server, &format!("SENTINEL MASTER {primary}"), within).await?;
        let number = |name: &str| settings.as_ref().ok()?.get(name)?.parse().ok();
        let details = SentinelDetails {
            down_after_ms: number("down-after-milliseconds"),
            failover_timeout_ms: number("failover-timeout"),
            valkey_version: valkey_version(&server, within).await,
            peers: sentinels.iter().map(listed).collect(),
        };
        let quorum = settings.and_then(|fields| {
            let quorum = fields.get("quorum").and_then(|quorum| quorum.parse().ok());
            quorum.ok_or_else(|| NoAnswer::passing("it reports no quorum"))
        });
        let replicas = replicas.iter().filter(|replica| !is_backup(replica)).map(listed).collect();
        Ok(Self { replicas, sentinels, quorum, details })
    }
}

/// `HELLO` comes first, because it needs no permission.
async fn valkey_version(sentinel: &Arc<Server>, within: Duration) -> Result<Option<String>, NoAnswer> {
    let hello = ask(sentinel, "HELLO", within).await?.unwrap_or(Value::Nil);
    match ["server", "version"].map(|name| field(&hello, name).and_then(bytes)) {
        [Some(b"valkey"), Some(version)] => Ok(Some(String::from_utf8_lossy(version).into_owned())),
        [Some(b"redis"), Some(version)] if version != FORKED_VERSION => Ok(None),
        _ => {
            let info: String = ask(sentinel, "INFO server", within).await??;
            Ok(fields(&info).remove("valkey_version"))
        }
    }
}

/// The first sentinel that answers, and its answer.
async fn first_view<'e>(
    sentinels: &'e [Endpoint],
    primary: &str,
    within: Duration,
) -> Result<(&'e Endpoint, View), NoAnswer> {
    let mut answer = Err(NoAnswer::passing("there is no sentinel"));
    for sentinel in sentinels {
        answer = View::of(sentinel, primary, within).await.map(|view| (sentinel, view));
        if answer.is_ok() {
            break;
        }
    }
    answer
}

fn listed(entry: &Fields) -> Listed {
    Listed { address: address(entry), is_down: has_flag(entry, "s_down"), is_unreached: is_lost(entry) }
}

fn address(entry: &Fields) -> String {
    let [host, port] = ["ip", "port"].map(|name| entry.get(name).map_or("", String::as_str));
    format!("{host}:{port}")
}

/// A sentinel mistakes a backup tool for a replica with port 0, and never forgets it.
fn is_backup(entry: &Fields) -> bool {
    entry.get("port").is_some_and(|port| port == "0")
}

fn is_lost(entry: &Fields) -> bool {
    has_flag(entry, "s_down") || has_flag(entry, "disconnected")
}

fn has_flag(entry: &Fields, flag: &str) -> bool {
    entry.get("flags").is_some_and(|flags| flags.split(',').any(|one| one == flag))
}

pub(super) async fn of_cluster(primary: &Endpoint, within: Duration) -> Result<ClusterReport, NoAnswer> {
    let server = Server::new(primary.clone(), Checks::default());
    let table: String = ask(&server, "CLUSTER NODES", within).await??;
    let nodes: Vec<Node> = table.lines().filter_map(Node::parse).collect();
    let myself = nodes.iter().find(|node| node.flags.contains(&"myself"));
    let hash_tag = myself.and_then(Node::hash_tag);
    let own = myself.map(|node| node.id);
    let replicas = nodes.iter().filter(|node| Some(node.primary) == own).map(Node::listed).collect();
    let primaries = nodes.iter().filter(|node| node.flags.contains(&"master")).map(Node::listed);
    let down = primaries.filter(|node| node.is_down).map(|node| node.address).collect();
    let voters = Vec::from_iter(nodes.iter().filter(|node| !node.slots.is_empty()).map(Node::listed));
    let reachable_voters = voters.iter().filter(|node| !node.is_down && !node.is_unreached).count();
    let empty =
        nodes.iter().filter(|node| node.flags.contains(&"master") && node.slots.is_empty()).map(Node::listed);
    let empty = empty.filter(|node| !node.is_down).map(|node| node.address).collect();
    Ok(ClusterReport { replicas, down, voters: voters.len(), reachable_voters, hash_tag, empty })
}

/// A line of `CLUSTER NODES`: `id host:port@bus-port flag,flag primary ping pong epoch link slots…`.
struct Node<'t> {
    id: &'t str,
    address: &'t str,
    flags: Vec<&'t str>,
    primary: &'t str,
    link: &'t str,
    slots: Vec<RangeInclusive<u16>>,
}

impl<'t> Node<'t> {
    fn parse(line: &'t str) -> Option<Self> {
        let mut words = line.split(' ');
        Some(Self {
            id: words.next()?,
            address: words.next()?.split('@').next()?,
            flags: words.next()?.split(',').collect(),
            primary: words.next()?,
            link: words.nth(3)?,
            slots: words.filter_map(slot_range).collect(),
        })
    }

    fn hash_tag(&self) -> Option<String> {
        const CRC: Crc<u16> = Crc::<u16>::new(&CRC_16_XMODEM);
        // The 14-digit binary numbers hash to every slot exactly once.
        (0..SLOTS).map(|number| format!("{number:014b}")).find(|tag| {
            let slot = CRC.checksum(tag.as_bytes()) % SLOTS;
            self.slots.iter().any(|range| range.contains(&slot))
        })
    }

    /// A node that has lost its address is named by its id.
    fn listed(&self) -> Listed {
        let address = if self.flags.contains(&"noaddr") { self.id } else { self.address };
        let is_down = ["fail", "fail?", "noaddr"].iter().any(|flag| self.flags.contains(flag));
        Listed { address: address.to_owned(), is_down, is_unreached: self.link != "connected" }
    }
}

/// Parses `7` or `0-5460`. The entry for a slot that is moving is in brackets, and gives `None`.
fn slot_range(word: &str) -> Option<RangeInclusive<u16>> {
    let (first, last) = word.split_once('-').unwrap_or((word, word));
    Some(first.parse().ok()?..=last.parse().ok()?)
}
