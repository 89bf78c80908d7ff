//! A primary with `lockfence.replica-wait-ms`, and replicas that follow it through proxies.

use lockfence_testkit::{Direction, Proxy, Server, ServerKind, cmd, wait_until};

use super::{SOON, stat};

pub(crate) const SETTING: &str = "lockfence.replica-wait-ms";
/// A wait for a replica that does not end while a test runs.
pub(crate) const FOREVER_MS: u64 = 600_000;

pub(crate) struct Group {
    pub(crate) primary: Server,
    pub(crate) replicas: Vec<Server>,
    /// Each replica is its proxy's client.
    pub(crate) links: Vec<Proxy>,
}

impl Group {
    #[track_caller]
    pub(crate) fn start(kind: ServerKind, replicas: usize, wait_ms: u64) -> Self {
        let primary = Server::start(kind);
        let replicas: Vec<_> = (0..replicas).map(|_| Server::start(kind)).collect();
        let links: Vec<_> = replicas.iter().map(|_| Proxy::to(&primary)).collect();
        for (replica, link) in replicas.iter().zip(&links) {
            cmd!(replica.connect(), "REPLICAOF", "127.0.0.1", link.port()).ok();
        }
        replicas.iter().for_each(|replica| replica.wait_in_sync(&primary));
        // After a full sync, the stream can take another second to begin.
        let mut conn = primary.connect();
        cmd!(conn, "DEBUG", "REPLICATE", "PING").ok();
        assert_eq!(cmd!(conn, "WAIT", replicas.len(), 30_000).token(), replicas.len() as u64);
        primary.config_set(SETTING, &wait_ms.to_string());
        Self { primary, replicas, links }
    }

    /// From now on, the first replica's acknowledgements are held. The primary is frozen during `send`, so that it reads those
    /// commands before it can miss the replica.
    pub(crate) fn at_once(&self, send: impl FnOnce()) {
        self.primary.pause();
        self.links[0].hold(Direction::ToServer);
        send();
        self.primary.resume();
    }
}

/// Waits until `INFO` shows this state. After "ok", it also waits until the replicas can confirm a reply.
#[track_caller]
pub(crate) fn wait_state(server: &Server, state: &str) {
    let read = || server.info("lockfence")["lockfence_replica_wait_state"].clone();
    wait_until("the state of the replicas", SOON * 3, read, |seen| seen == state);
    if state == "ok" {
        wait_for_stream(server);
    }
}

/// Waits until each counted replica has acknowledged a new heartbeat.
///
/// A replica that is connected when the wait begins counts at once. But if it has just had a full sync, the server can take
/// another second to begin its stream, which is longer than a reply waits.
#[track_caller]
fn wait_for_stream(primary: &Server) {
    let before: u64 = primary.info("replication")["master_repl_offset"].parse().unwrap();
    let read = || {
        let fields = primary.info("replication");
        let offsets =
            fields.values().flat_map(|link| link.split(',')).filter_map(|part| part.strip_prefix("offset="));
        let streaming = offsets.filter(|offset| offset.parse::<u64>().unwrap() > before).count() as u64;
        (streaming, stat(primary, "replicas_counted"))
    };
    wait_until("the replicas' stream", SOON * 3, read, |(streaming, counted)| streaming >= counted);
}

/// Waits until this many replies are held or have timed out.
#[track_caller]
pub(crate) fn once_held(server: &Server, count: u64) {
    let read = || stat(server, "replies_held") + stat(server, "replies_unconfirmed_total");
    wait_until("held replies", SOON, read, |seen| *seen >= count);
}
