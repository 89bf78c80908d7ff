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
use std::time::Duration;

use futures_util::StreamExt as _;
use futures_util::stream::FuturesUnordered;
use redis::{ConnectionAddr, ServerError, Value};
use tokio::time::Instant;

use super::connect::Endpoint;
use super::pool::{Checks, Pool};
use super::request::Request;
use super::slots::{self, Shard};
use crate::mutex::Mutex;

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
    /// How many pools at the start of `pools` are configured seeds. They are never removed, as their names may resolve to new
    /// servers.
    seeds: usize,
    /// For data connections: the lock connections' view of the cluster. The first write may come long after the seeds have died.
    locks: Option<Arc<Self>>,
    /// When `CLUSTER SLOTS` was last denied. Shared by the lock and data connections.
    refused_at: Arc<Mutex<Option<Instant>>>,
}

#[derive(Debug, Default)]
struct Map {
    owners: HashMap<u16, Arc<Pool>>,
    pools: Vec<Arc<Pool>>,
    /// The primaries in the latest `CLUSTER SLOTS` reply.
    primaries: Vec<Arc<Pool>>,
    /// The index of the server to ask about an unknown slot.
    turn: usize,
    explored_at: Option<Instant>,
    /// The round-robin offset into `pools` for `look_beyond`.
    asked: usize,
    /// Rises when `pools` or `turn` change.
    version: u64,
    /// The version of the locks' map that this one has caught up with.
    version_of_locks: u64,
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

    /// The index of that server's pool, which may be a new one.
    fn add(&mut self, server: &Endpoint, like: &Pool) -> usize {
        self.pools.iter().position(|pool| pool.endpoint().addr() == server.addr()).unwrap_or_else(|| {
            self.version += 1;
            self.pools.push(Arc::new(like.beside(server.clone())));
            self.pools.len() - 1
        })
    }
}

impl Cluster {
    /// A cluster with those servers, and perhaps others.
    pub(crate) fn new(seeds: &[Endpoint], checks: &Checks) -> Self {
        let pools = seeds.iter().map(|seed| Arc::new(Pool::new(seed.clone(), checks.clone()))).collect();
        Self {
            map: Mutex::new(Map { pools, ..Map::default() }),
            seeds: seeds.len(),
            locks: None,
            refused_at: Arc::default(),
        }
    }

    pub(crate) fn learning_from(self, locks: &Arc<Self>) -> Self {
        Self { locks: Some(locks.clone()), refused_at: locks.refused_at.clone(), ..self }
    }

    /// Copies the servers that the lock connections have found, and their choice of server for unknown slots.
    pub(crate) fn catch_up(&self) {
        let Some(locks) = &self.locks else { return };
        let (mut map, known) = (self.map.lock(), locks.map.lock());
        if map.version_of_locks == known.version {
            return;
        }
        map.version_of_locks = known.version;
        for (index, pool) in known.pools.iter().enumerate() {
            let own = map.add(pool.endpoint(), pool);
            if index == known.turn {
                map.turn = own;
            }
        }
    }

    pub(crate) fn has_several_servers(&self) -> bool {
        self.map.lock().pools.len() > 1
    }

    /// The owner of that slot, or a server that will redirect to it.
    pub(crate) fn pool(&self, slot: u16) -> Option<Arc<Pool>> {
        let map = self.map.lock();
        map.owners.get(&slot).or_else(|| map.pools.get(map.turn)).cloned()
    }

    /// The owner of that slot, if it is known.
    pub(crate) fn owner(&self, slot: u16) -> Option<Arc<Pool>> {
        self.map.lock().owners.get(&slot).cloned()
    }

    /// Whether the cluster named `pool` as a primary when it was last asked.
    pub(crate) fn is_primary(&self, pool: &Arc<Pool>) -> bool {
        self.map.lock().primaries.iter().any(|primary| Arc::ptr_eq(primary, pool))
    }

    /// Notes that `pool` has served a request for that slot.
    pub(crate) fn confirm(&self, slot: u16, pool: &Arc<Pool>) {
        let mut map = self.map.lock();
        if map.pools.len() > 1 {
            map.owners.entry(slot).or_insert_with(|| pool.clone());
        }
    }

    /// The server that `from` names in `MOVED slot host:port`, or in `ASK`, which is for one request only.
    pub(crate) fn follow(&self, redirect: &ServerError, from: &Pool) -> Option<Arc<Pool>> {
        let (slot, to) = redirect.details()?.split_once(' ')?;
        let pool = self.pool_to(to, from)?;
        if redirect.code() == "MOVED" {
            self.map.lock().owners.insert(slot.parse().ok()?, pool.clone());
        }
        Some(pool)
    }

    /// Forgets the slots of a server that has failed. Returns another one to ask about `slot`.
    pub(crate) fn turn_from(self: &Arc<Self>, pool: &Arc<Pool>, slot: u16) -> Option<Arc<Pool>> {
        let mut map = self.map.lock();
        map.owners.retain(|_, owner| !Arc::ptr_eq(owner, pool));
        if map.pools.get(map.turn).is_some_and(|asked| Arc::ptr_eq(asked, pool)) {
            map.turn = (map.turn + 1) % map.pools.len();
            map.version += 1;
        }
        drop(map);
        let other = self.pool(slot).filter(|other| !Arc::ptr_eq(other, pool));
        self.look_beyond(pool, slot);
        other
    }

    /// Asks `from` for the other servers, now and then and in the background: they can redirect when the known ones fail.
    pub(crate) fn explore(self: &Arc<Self>, from: &Arc<Pool>) {
        if !self.is_exploring_due() {
            return;
        }
        let (cluster, from) = (self.clone(), from.clone());
        tokio::spawn(async move {
            if let Some((from, shards)) = cluster.clone().ask_for_shards(from).await {
                cluster.learn_servers(&shards, &from);
            }
        });
    }

    /// Like [`Self::explore`], for a single-server address that has never redirected. Behind a tunnel, the announced addresses
    /// may lead elsewhere, so they are used only if the first that replies belongs to the same cluster.
    pub(crate) fn discover(self: &Arc<Self>, from: &Arc<Pool>) {
        if !self.is_exploring_due() {
            return;
        }
        let (cluster, from) = (self.clone(), from.clone());
        tokio::spawn(async move {
            let Some((from, shards)) = cluster.clone().ask_for_shards(from).await else { return };
            let named = shards.iter().flat_map(Shard::servers).filter_map(|to| endpoint(to, &from));
            let others: Vec<_> = named.filter(|other| other.addr() != from.endpoint().addr()).collect();
            for other in others.into_iter().take(ASKED_AT_ONCE) {
                if let Some((_, there)) = cluster.clone().ask_for_shards(from.beside(other).into()).await {
                    if slots::is_same_cluster(&shards, &there) {
                        cluster.learn_servers(&shards, &from);
                    }
                    return;
                }
            }
        });
    }

    fn is_exploring_due(&self) -> bool {
        self.map.lock().is_due(EXPLORE_EVERY)
            && self.refused_at.lock().is_none_or(|at| at.elapsed() >= REFUSAL_COUNTS_FOR)
    }

    /// Asks other servers, in the background, who has `slot` and the other slots of `suspect`, which fails or hangs.
    pub(crate) fn look_beyond(self: &Arc<Self>, suspect: &Arc<Pool>, slot: u16) {
        let mut map = self.map.lock();
        if map.pools.len() < 2 || !map.is_due(LOOK_BEYOND_EVERY) {
            return;
        }
        let count = map.pools.len().min(ASKED_AT_ONCE);
        let pools = map.pools.iter().cycle().skip(map.asked % map.pools.len()).take(count);
        let others = pools.filter(|pool| !Arc::ptr_eq(pool, suspect)).cloned();
        let mut answers: FuturesUnordered<_> =
            others.map(|other| self.clone().ask_for_shards(other)).collect();
        map.asked = map.asked.wrapping_add(count);
        drop(map);
        let (cluster, suspect) = (self.clone(), suspect.clone());
        tokio::spawn(async move {
            while let Some(answer) = answers.next().await {
                let Some((from, shards)) = answer else { continue };
                cluster.learn_servers(&shards, &from);
                return cluster.learn_successors(&shards, &from, &suspect, slot);
            }
        });
    }

    /// The primaries in `from`'s answer to `CLUSTER SLOTS`. `None` if a slot has none.
    pub(crate) fn primaries(&self, slots: &Value, from: &Pool) -> Option<Vec<Arc<Pool>>> {
        let mut found: Vec<Arc<Pool>> = Vec::new();
        for shard in slots::shards(slots).filter(|shards| slots::is_complete(shards))? {
            let pool = self.pool_to(&shard.primary, from)?;
            if !found.iter().any(|other| Arc::ptr_eq(other, &pool)) {
                found.push(pool);
            }
        }
        Some(found)
    }

    /// Adds the servers that `from` lists, forgets those that have left, and sends requests for unknown slots to `from`.
    fn learn_servers(&self, shards: &[Shard], from: &Arc<Pool>) {
        let addresses = shards.iter().flat_map(Shard::servers);
        let named = addresses.filter_map(|address| self.pool_to(address, from));
        let mut kept: HashSet<_> = named.map(|pool| Arc::as_ptr(&pool)).collect();
        let primaries = shards.iter().filter_map(|shard| self.pool_to(&shard.primary, from)).collect();
        let mut map = self.map.lock();
        map.primaries = primaries;
        kept.extend(map.owners.values().chain([from]).map(Arc::as_ptr));
        kept.extend(map.pools.iter().take(self.seeds).map(Arc::as_ptr));
        map.pools.retain(|pool| kept.contains(&Arc::as_ptr(pool)));
        map.turn = map.pools.iter().position(|pool| Arc::ptr_eq(pool, from)).unwrap_or(0);
        map.version += 1;
    }

    fn learn_successors(&self, shards: &[Shard], from: &Pool, suspect: &Arc<Pool>, slot: u16) {
        self.map.lock().owners.entry(slot).or_insert_with(|| suspect.clone());
        for shard in shards {
            let Some(primary) = self.pool_to(&shard.primary, from) else { continue };
            for (slot, owner) in &mut self.map.lock().owners {
                if shard.slots.contains(slot) && Arc::ptr_eq(owner, suspect) {
                    *owner = primary.clone();
                }
            }
        }
    }

    fn pool_to(&self, to: &str, from: &Pool) -> Option<Arc<Pool>> {
        let (server, mut map) = (endpoint(to, from)?, self.map.lock());
        let index = map.add(&server, from);
        map.pools.get(index).cloned()
    }

    async fn ask_for_shards(self: Arc<Self>, from: Arc<Pool>) -> Option<(Arc<Pool>, Vec<Shard>)> {
        let answer = from.send(&Request::plain(["CLUSTER", "SLOTS"], EXPLORE_WITHIN)).await.ok()?;
        if matches!(&answer, Value::ServerError(error) if error.code() == "NOPERM") {
            *self.refused_at.lock() = Some(Instant::now());
        }
        Some((from, slots::shards(&answer).filter(|shards| !shards.is_empty())?))
    }
}

/// `to` is `host:port`. An empty host means that of `from`.
fn endpoint(to: &str, from: &Pool) -> Option<Endpoint> {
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

    fn address(pool: &Arc<Pool>) -> String {
        pool.endpoint().addr().to_string()
    }

    #[test]
    fn replicas_are_learned_and_servers_that_have_left_are_forgotten() {
        let cluster = Cluster::new(&[seed()], &Checks::default());
        let first = cluster.pool(0).unwrap();
        for (primary, replica) in [("a:1", "b:1"), ("c:1", "d:1")] {
            let shard = Shard {
                slots: 0..=16_383,
                primary: primary.into(),
                primary_id: None,
                replicas: vec![replica.into()],
            };
            cluster.learn_servers(&[shard], &first);
            let known: Vec<String> = cluster.map.lock().pools.iter().map(address).collect();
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
            let pool = cluster.follow(&moved, &cluster.pool(5).unwrap());
            assert_eq!(pool.as_ref().map(address).as_deref(), leads_to, "{to}");
            if let Some(pool) = pool {
                assert!(cluster.map.lock().pools.iter().any(|known| Arc::ptr_eq(known, &pool)), "{to}");
                assert!(Arc::ptr_eq(&pool, &cluster.pool(5).unwrap()), "{to}");
                assert!(format!("{pool:?}").contains("user"), "with the same login: {pool:?}");
            }
        }
    }
}
