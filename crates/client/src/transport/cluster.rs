//! Which server of a cluster has a key: learned from redirects, not from the whole map.
//!
//! If the owner of a slot is unknown, the request goes to a server that has not failed, which redirects it. An owner that does
//! not answer is forgotten. A redirected request was not carried out, so it can be sent again.
//!
//! The cluster client of redis-rs sends commands again whose outcome is unknown, and would need a connection to every server
//! for each request that waits.

use std::collections::HashMap;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use crc::{CRC_16_XMODEM, Crc};
use redis::{ConnectionAddr, ServerError, Value};

use super::connect::Server;
use super::pool::{Checks, ConnectionPool};
use super::wire::{bytes, command_of};

const SLOTS: u16 = 16_384;
const EXPLORE_WITHIN: Duration = Duration::from_secs(5);

/// The nodes of a cluster, as far as they are known.
#[derive(Debug)]
pub(crate) struct Cluster {
    map: Mutex<Map>,
}

#[derive(Debug, Default)]
struct Map {
    owners: HashMap<u16, Arc<ConnectionPool>>,
    pools: Vec<(String, Arc<ConnectionPool>)>,
    /// The index of the server to ask about an unknown slot.
    turn: usize,
    is_explored: bool,
}

/// A redirect in a server's answer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Redirect<'a> {
    /// Another server has the slot now.
    Moved {
        /// The slot.
        slot: u16,
        /// `host:port`. An empty host means the same host.
        to: &'a str,
    },
    /// The slot is being moved: send only this request to the other server.
    Ask {
        /// As in `Moved`.
        to: &'a str,
    },
    /// The keys are being moved: try again soon.
    TryAgain,
}

impl<'a> Redirect<'a> {
    /// The redirect in that error; `None` if there is none, or if it cannot be followed.
    pub(crate) fn of(error: &'a ServerError) -> Option<Self> {
        let mut words = error.details().unwrap_or_default().split_ascii_whitespace();
        let slot = words.next().and_then(|slot| slot.parse().ok());
        match (error.code(), slot, words.next()) {
            ("MOVED", Some(slot), Some(to)) => Some(Self::Moved { slot, to }),
            ("ASK", _, Some(to)) => Some(Self::Ask { to }),
            ("TRYAGAIN", ..) => Some(Self::TryAgain),
            _ => None,
        }
    }
}

impl Cluster {
    /// A cluster with those servers, and perhaps others.
    pub(crate) fn new(seeds: &[Server], checks: &Checks) -> Self {
        let pool = |info: &Server| {
            let pool = ConnectionPool::new(info.clone(), checks.clone());
            (info.addr().to_string(), Arc::new(pool))
        };
        let pools = seeds.iter().map(pool).collect();
        Self { map: Mutex::new(Map { pools, ..Map::default() }) }
    }

    /// The owner of that slot, or a server that will redirect to it.
    pub(crate) fn pool(&self, slot: u16) -> Option<Arc<ConnectionPool>> {
        let map = self.map();
        map.owners.get(&slot).or_else(|| map.pools.get(map.turn).map(|(_, pool)| pool)).cloned()
    }

    /// The owner of that slot, if it is known.
    pub(crate) fn owner(&self, slot: u16) -> Option<Arc<ConnectionPool>> {
        self.map().owners.get(&slot).cloned()
    }

    /// Notes that `pool` has served a request for that slot.
    pub(crate) fn confirm(&self, slot: u16, pool: &Arc<ConnectionPool>) {
        let mut map = self.map();
        if map.pools.len() > 1 {
            map.owners.entry(slot).or_insert_with(|| pool.clone());
        }
    }

    /// The server that the redirect of `from` leads to.
    pub(crate) fn follow(
        &self,
        redirect: Redirect<'_>,
        from: &ConnectionPool,
    ) -> Option<Arc<ConnectionPool>> {
        match redirect {
            Redirect::Moved { slot, to } => {
                let pool = self.pool_to(to, from)?;
                self.map().owners.insert(slot, pool.clone());
                Some(pool)
            }
            Redirect::Ask { to } => self.pool_to(to, from),
            Redirect::TryAgain => None,
        }
    }

    /// Forgets the slots of a server that has failed, and turns to another one.
    pub(crate) fn forget(&self, pool: &Arc<ConnectionPool>) {
        let mut map = self.map();
        map.owners.retain(|_, owner| !Arc::ptr_eq(owner, pool));
        if map.pools.get(map.turn).is_some_and(|(_, asked)| Arc::ptr_eq(asked, pool)) {
            map.turn = (map.turn + 1) % map.pools.len();
        }
    }

    /// Asks `from` for the other primaries, once and in the background: they can redirect when the configured servers fail.
    pub(crate) fn explore(self: &Arc<Self>, from: &Arc<ConnectionPool>) {
        if std::mem::replace(&mut self.map().is_explored, true) {
            return;
        }
        let (cluster, from) = (self.clone(), from.clone());
        tokio::spawn(async move {
            match from.send(&command_of(["CLUSTER", "SLOTS"]).into(), EXPLORE_WITHIN).await {
                Ok(slots) => drop(cluster.primaries(&slots, &from)),
                Err(_) => cluster.map().is_explored = false,
            }
        });
    }

    /// The primaries in `from`'s answer to `CLUSTER SLOTS`. `None` if a slot has none.
    pub(crate) fn primaries(&self, slots: &Value, from: &ConnectionPool) -> Option<Vec<Arc<ConnectionPool>>> {
        let Value::Array(ranges) = slots else { return None };
        let mut found: Vec<Arc<ConnectionPool>> = Vec::new();
        let mut served = 0_u16;
        for range in ranges {
            let Value::Array(range) = range else { return None };
            let [Value::Int(first), Value::Int(last), Value::Array(primary), ..] = range.as_slice() else {
                return None;
            };
            let length = u16::try_from(last.checked_sub(*first)?.checked_add(1)?).ok()?;
            served = served.checked_add(length)?;
            let [host, Value::Int(port), ..] = primary.as_slice() else { return None };
            let host = std::str::from_utf8(bytes(host).unwrap_or_default()).ok()?;
            let pool = self.pool_to(&format!("{host}:{port}"), from)?;
            if !found.iter().any(|other| Arc::ptr_eq(other, &pool)) {
                found.push(pool);
            }
        }
        (served == SLOTS).then_some(found)
    }

    fn pool_to(&self, to: &str, from: &ConnectionPool) -> Option<Arc<ConnectionPool>> {
        let (host, port) = to.rsplit_once(':')?;
        let host = match host.trim_start_matches('[').trim_end_matches(']') {
            "" => match from.server().addr() {
                ConnectionAddr::Tcp(host, _) | ConnectionAddr::TcpTls { host, .. } => host,
                _ => return None,
            },
            "?" => return None, // the server does not know it
            host => host,
        };
        let info = from.server().at(host, port.parse().ok()?);
        let name = info.addr().to_string();
        let mut map = self.map();
        if let Some((_, pool)) = map.pools.iter().find(|(other, _)| *other == name) {
            return Some(pool.clone());
        }
        let pool = Arc::new(from.beside(info));
        map.pools.push((name, pool.clone()));
        Some(pool)
    }

    fn map(&self) -> std::sync::MutexGuard<'_, Map> {
        self.map.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// The slot of a key, which depends only on the part in braces if there is one.
pub(crate) fn slot(key: &[u8]) -> u16 {
    const CRC: Crc<u16> = Crc::<u16>::new(&CRC_16_XMODEM);
    let tag = || {
        let (_, after) = split_at(key, b'{')?;
        split_at(after, b'}').map(|(tag, _)| tag).filter(|tag| !tag.is_empty())
    };
    CRC.checksum(tag().unwrap_or(key)) % SLOTS
}

/// The parts before and after the first such byte.
fn split_at(bytes: &[u8], byte: u8) -> Option<(&[u8], &[u8])> {
    let at = bytes.iter().position(|other| *other == byte)?;
    Some((bytes.get(..at)?, bytes.get(at.checked_add(1)?..)?))
}

#[cfg(test)]
mod tests {
    use redis::IntoConnectionInfo as _;

    use super::{Checks, Cluster, Redirect, Server, slot};

    fn seed() -> Server {
        "redis://user:secret@first:7000"
            .into_connection_info()
            .unwrap_or_else(|error| unreachable!("{error}"))
            .into()
    }

    #[test]
    fn redirects_lead_to_the_named_server() {
        // what a server says, and where that leads to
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
            let first = cluster.pool(5).unwrap_or_else(|| unreachable!());
            let pool = cluster.follow(Redirect::Moved { slot: 5, to }, &first);
            let known = cluster
                .map()
                .pools
                .iter()
                .find(|(_, known)| pool.as_ref().is_some_and(|pool| std::sync::Arc::ptr_eq(known, pool)))
                .map(|(name, _)| name.clone());
            assert_eq!(known.as_deref(), leads_to, "{to}");
            if let Some(pool) = pool {
                assert!(
                    std::sync::Arc::ptr_eq(&pool, &cluster.pool(5).unwrap_or_else(|| unreachable!())),
                    "{to}"
                );
                assert!(format!("{pool:?}").contains("user"), "with the same login: {pool:?}");
            }
        }
    }

    /// Numbers of `CLUSTER KEYSLOT`.
    #[test]
    fn slots_are_those_of_the_server() {
        for (key, number) in [
            ("", 0),
            ("foo", 12182),
            ("123456789", 12739),
            ("lock:{acct:42}", slot(b"acct:42")),
            ("{}foo", 9500),
            ("foo{", 7673),
            ("a{b}{c}", slot(b"b")),
        ] {
            assert_eq!(slot(key.as_bytes()), number, "{key}");
        }
    }
}
