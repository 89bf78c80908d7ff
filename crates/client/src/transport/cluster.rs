//! Which server of a cluster has a key: learned from redirects, not from the whole map.
//!
//! If the owner of a slot is unknown, the request goes to a server that has not failed, which redirects it. An owner that does
//! not answer is forgotten. A redirected request was not carried out, so it can be sent again.
//!
//! `CLUSTER SLOTS` is used only to find fallback servers, and the successor of a server that hangs.
//!
//! The redis-rs cluster client is unsuitable: it resends commands whose outcome is unknown, and each blocking request would need
//! a connection to every server.

use std::collections::{HashMap, HashSet};
use std::sync::Arc;
use std::time::{Duration, Instant};

use futures_util::StreamExt as _;
use futures_util::stream::FuturesUnordered;
use redis::{ConnectionAddr, ServerError, Value};

use super::checks::Checks;
use super::connect::Endpoint;
use super::request::Request;
use super::server::Server;
use super::slots::{self, Shard};
use crate::mutex::Mutex;
use crate::{driver, logging};

/// How often a cluster that is in use is asked for its servers.
const EXPLORE_EVERY: Duration = Duration::from_secs(30);
/// How often other servers are asked for the slot map while one is failing, and how many are asked at once.
const LOOK_BEYOND_EVERY: Duration = Duration::from_millis(200);
const ASKED_AT_ONCE: usize = 8;
const EXPLORE_WITHIN: Duration = Duration::from_secs(2);
/// How long to stop exploring after `CLUSTER SLOTS` is denied, because each denial adds to the server's `ACL LOG`.
const REFUSAL_COUNTS_FOR: Duration = Duration::from_secs(600);

/// The servers of a cluster, as far as they are known.
#[derive(Debug)]
pub(crate) struct Cluster {
    map: Mutex<Map>,
    /// How many servers at the start of `servers` are configured seeds. They are never removed, as their names may resolve to new
    /// servers.
    seeds: usize,
}

#[derive(Debug, Default)]
struct Map {
    owners: HashMap<u16, Arc<Server>>,
    servers: Vec<Arc<Server>>,
    /// The primaries in the latest `CLUSTER SLOTS` reply.
    primaries: Vec<Arc<Server>>,
    /// The index of the server to ask about an unknown slot.
    turn: usize,
    explored_at: Option<Instant>,
    /// The round-robin offset into `servers` for `look_beyond`.
    asked: usize,
    /// When `CLUSTER SLOTS` was last denied.
    refused_at: Option<Instant>,
}

impl Map {
    /// Returns whether it is time to explore again, and if so restarts the interval.
    fn is_due(&mut self, every: Duration) -> bool {
        let is_due = self.explored_at.is_none_or(|at| at.elapsed() >= every);
        if is_due {
            self.explored_at = Some(Instant::now());
        }
        is_due
    }

    /// The index of the server at that address, which may be a new one.
    fn add(&mut self, address: &Endpoint, like: &Server) -> usize {
        self.servers.iter().position(|server| server.endpoint().addr() == address.addr()).unwrap_or_else(
            || {
                self.servers.push(like.beside(address.clone()));
                self.servers.len() - 1
            },
        )
    }
}

impl Cluster {
    /// A cluster with those servers, and perhaps others.
    pub(crate) fn new(seeds: &[Endpoint], checks: &Checks) -> Self {
        let servers = seeds.iter().map(|seed| Server::new(seed.clone(), checks.clone())).collect();
        Self { map: Mutex::new(Map { servers, ..Map::default() }), seeds: seeds.len() }
    }

    pub(crate) fn has_several_servers(&self) -> bool {
        self.map.lock().servers.len() > 1
    }

    /// The owner of that slot, or a server that will redirect to it.
    pub(crate) fn server(&self, slot: u16) -> Option<Arc<Server>> {
        let map = self.map.lock();
        map.owners.get(&slot).or_else(|| map.servers.get(map.turn)).cloned()
    }

    /// The owner of that slot, if it is known.
    pub(crate) fn owner(&self, slot: u16) -> Option<Arc<Server>> {
        self.map.lock().owners.get(&slot).cloned()
    }

    /// Whether the cluster named `server` as a primary when it was last asked.
    pub(crate) fn is_primary(&self, server: &Arc<Server>) -> bool {
        self.map.lock().primaries.iter().any(|primary| Arc::ptr_eq(primary, server))
    }

    /// Notes that `server` has served a request for that slot.
    pub(crate) fn confirm(&self, slot: u16, server: &Arc<Server>) {
        let mut map = self.map.lock();
        if map.servers.len() > 1 {
            map.owners.entry(slot).or_insert_with(|| server.clone());
        }
    }

    /// The server that `from` names in `MOVED slot host:port`, or in `ASK`, which is for one request only.
    pub(crate) fn follow(&self, redirect: &ServerError, from: &Server) -> Option<Arc<Server>> {
        let (slot, to) = redirect.details()?.split_once(' ')?;
        let server = self.server_at(to, from)?;
        if redirect.code() == "MOVED" {
            self.map.lock().owners.insert(slot.parse().ok()?, server.clone());
        }
        Some(server)
    }

    /// Forgets the slots of a server that has failed. Returns another one to ask about `slot`.
    pub(crate) fn turn_from(self: &Arc<Self>, server: &Arc<Server>, slot: u16) -> Option<Arc<Server>> {
        let mut map = self.map.lock();
        map.owners.retain(|_, owner| !Arc::ptr_eq(owner, server));
        if map.servers.get(map.turn).is_some_and(|asked| Arc::ptr_eq(asked, server)) {
            map.turn = (map.turn + 1) % map.servers.len();
        }
        drop(map);
        let other = self.server(slot).filter(|other| !Arc::ptr_eq(other, server));
        self.look_beyond(server, slot);
        other
    }

    /// Asks `from` for the other servers, now and then and in the background: they can redirect when the known ones fail.
    pub(crate) fn explore(self: &Arc<Self>, from: &Arc<Server>) {
        if !self.is_exploring_due() {
            return;
        }
        let (cluster, from) = (self.clone(), from.clone());
        driver::spawn(logging::inherit(async move {
            if let Some((from, shards)) = cluster.clone().ask_for_shards(from).await {
                cluster.learn_servers(&shards, &from);
            }
        }));
    }

    /// Like [`Self::explore`], for a single-server address that has never redirected. Behind a tunnel, the announced addresses
    /// may lead elsewhere, so they are used only if the first that replies belongs to the same cluster.
    pub(crate) fn discover(self: &Arc<Self>, from: &Arc<Server>) {
        if !self.is_exploring_due() {
            return;
        }
        let (cluster, from) = (self.clone(), from.clone());
        driver::spawn(logging::inherit(async move {
            let Some((from, shards)) = cluster.clone().ask_for_shards(from).await else { return };
            let named = shards.iter().flat_map(Shard::servers).filter_map(|to| endpoint(to, &from));
            let others: Vec<_> = named.filter(|other| other.addr() != from.endpoint().addr()).collect();
            for other in others.into_iter().take(ASKED_AT_ONCE) {
                if let Some((_, there)) = cluster.clone().ask_for_shards(from.beside(other)).await {
                    if slots::is_same_cluster(&shards, &there) {
                        cluster.learn_servers(&shards, &from);
                    }
                    return;
                }
            }
        }));
    }

    fn is_exploring_due(&self) -> bool {
        let mut map = self.map.lock();
        map.is_due(EXPLORE_EVERY) && map.refused_at.is_none_or(|at| at.elapsed() >= REFUSAL_COUNTS_FOR)
    }

    /// Asks other servers, in the background, who has `slot` and the other slots of `suspect`, which fails or hangs.
    pub(crate) fn look_beyond(self: &Arc<Self>, suspect: &Arc<Server>, slot: u16) {
        let mut map = self.map.lock();
        if map.servers.len() < 2 || !map.is_due(LOOK_BEYOND_EVERY) {
            return;
        }
        let count = map.servers.len().min(ASKED_AT_ONCE);
        let servers = map.servers.iter().cycle().skip(map.asked % map.servers.len()).take(count);
        let others = servers.filter(|server| !Arc::ptr_eq(server, suspect)).cloned();
        let mut answers: FuturesUnordered<_> =
            others.map(|other| self.clone().ask_for_shards(other)).collect();
        map.asked = map.asked.wrapping_add(count);
        drop(map);
        let (cluster, suspect) = (self.clone(), suspect.clone());
        driver::spawn(logging::inherit(async move {
            while let Some(answer) = answers.next().await {
                let Some((from, shards)) = answer else { continue };
                cluster.learn_servers(&shards, &from);
                return cluster.learn_successors(&shards, &from, &suspect, slot);
            }
        }));
    }

    /// The primaries in `from`'s answer to `CLUSTER SLOTS`. `None` if a slot has none.
    pub(crate) fn primaries(&self, slots: &Value, from: &Server) -> Option<Vec<Arc<Server>>> {
        let mut found: Vec<Arc<Server>> = Vec::new();
        for shard in slots::shards(slots).filter(|shards| slots::is_complete(shards))? {
            let server = self.server_at(&shard.primary, from)?;
            if !found.iter().any(|other| Arc::ptr_eq(other, &server)) {
                found.push(server);
            }
        }
        Some(found)
    }

    /// Adds the servers that `from` lists, forgets those that have left, and sends requests for unknown slots to `from`.
    fn learn_servers(&self, shards: &[Shard], from: &Arc<Server>) {
        let addresses = shards.iter().flat_map(Shard::servers);
        let named = addresses.filter_map(|address| self.server_at(address, from));
        let mut kept: HashSet<_> = named.map(|server| Arc::as_ptr(&server)).collect();
        let primaries = shards.iter().filter_map(|shard| self.server_at(&shard.primary, from)).collect();
        let mut map = self.map.lock();
        map.primaries = primaries;
        kept.extend(map.owners.values().chain([from]).map(Arc::as_ptr));
        kept.extend(map.servers.iter().take(self.seeds).map(Arc::as_ptr));
        map.servers.retain(|server| kept.contains(&Arc::as_ptr(server)));
        map.turn = map.servers.iter().position(|server| Arc::ptr_eq(server, from)).unwrap_or(0);
    }

    fn learn_successors(&self, shards: &[Shard], from: &Server, suspect: &Arc<Server>, slot: u16) {
        self.map.lock().owners.entry(slot).or_insert_with(|| suspect.clone());
        for shard in shards {
            let Some(primary) = self.server_at(&shard.primary, from) else { continue };
            for (slot, owner) in &mut self.map.lock().owners {
                if shard.slots.contains(slot) && Arc::ptr_eq(owner, suspect) {
                    *owner = primary.clone();
                }
            }
        }
    }

    fn server_at(&self, to: &str, from: &Server) -> Option<Arc<Server>> {
        let (address, mut map) = (endpoint(to, from)?, self.map.lock());
        let index = map.add(&address, from);
        map.servers.get(index).cloned()
    }

    async fn ask_for_shards(self: Arc<Self>, from: Arc<Server>) -> Option<(Arc<Server>, Vec<Shard>)> {
        let answer = from.send(&Request::plain(["CLUSTER", "SLOTS"], EXPLORE_WITHIN)).await.ok()?;
        if matches!(&answer, Value::ServerError(error) if error.code() == "NOPERM") {
            self.map.lock().refused_at = Some(Instant::now());
        }
        Some((from, slots::shards(&answer).filter(|shards| !shards.is_empty())?))
    }
}

/// `to` is `host:port`. An empty host means that of `from`.
fn endpoint(to: &str, from: &Server) -> Option<Endpoint> {
    let (host, port) = to.rsplit_once(':')?;
    let host = match host.trim_start_matches('[').trim_end_matches(']') {
        "" => match from.endpoint().addr() {
            ConnectionAddr::Tcp(host, _) | ConnectionAddr::TcpTls { host, .. } => host,
            _ => return None,
        },
        "?" => return None, // the endpoint does not know it
        host => host,
    };
    Some(from.endpoint().at(host, port.parse().ok()?))
}

#[cfg(test)]
mod tests {
    use redis::IntoConnectionInfo as _;

    use super::*;

    fn seed() -> Endpoint {
        "redis://user:secret@first:7000".into_connection_info().unwrap().into()
    }

    fn address(server: &Arc<Server>) -> String {
        server.endpoint().addr().to_string()
    }

    #[test]
    fn replicas_are_learned_and_servers_that_have_left_are_forgotten() {
        let cluster = Cluster::new(&[seed()], &Checks::default());
        let first = cluster.server(0).unwrap();
        for (primary, replica) in [("a:1", "b:1"), ("c:1", "d:1")] {
            let shard = Shard {
                slots: 0..=16_383,
                primary: primary.into(),
                primary_id: None,
                replicas: vec![replica.into()],
            };
            cluster.learn_servers(&[shard], &first);
            let known: Vec<String> = cluster.map.lock().servers.iter().map(address).collect();
            assert_eq!(known, ["first:7000", replica, primary]);
        }
    }

    #[test]
    fn redirects_lead_to_the_named_server() {
        for (to, leads_to) in [
            ("10.0.0.1:7001", Some("10.0.0.1:7001")),
            ("2001:db8::1:7001", Some("2001:db8::1:7001")),
            (":7001", Some("first:7001")),
            ("first:7000", Some("first:7000")),
            ("?:7001", None),
            ("7001", None),
            ("host:seven", None),
        ] {
            let cluster = Cluster::new(&[seed()], &Checks::default());
            let moved = redis::parse_redis_value(format!("-MOVED 5 {to}\r\n").as_bytes());
            let Ok(Value::ServerError(moved)) = moved else { panic!("{moved:?}") };
            let server = cluster.follow(&moved, &cluster.server(5).unwrap());
            assert_eq!(server.as_ref().map(address).as_deref(), leads_to, "{to}");
            if let Some(server) = server {
                assert!(cluster.map.lock().servers.iter().any(|known| Arc::ptr_eq(known, &server)), "{to}");
                assert!(Arc::ptr_eq(&server, &cluster.server(5).unwrap()), "{to}");
                assert!(format!("{server:?}").contains("user"), "with the same login: {server:?}");
            }
        }
    }
}
