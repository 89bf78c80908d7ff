//! How many requests and round trips a lock costs, counted by a proxy in front of each node. Connecting is not counted.

use std::time::Duration;

use lockfence_client::{Error, Held, Lockfence, Options, Released};
use lockfence_testkit::{Proxy, Server, ServerKind, cmd, server_tests, wait_until};

use crate::common::{LONG, run};

/// So long that no test sends a renewal.
const TTL: Duration = Duration::from_secs(600);

struct Nodes {
    servers: Vec<Server>,
    proxies: Vec<Proxy>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Cost {
    requests: u64,
    round_trips: u64,
}

const ONE: Cost = Cost { requests: 1, round_trips: 1 };

/// Gives all servers the same highest token. For 30 s after a start it follows from the time of the start, so it would
/// differ, and a client would need a further round trip to raise the lower ones.
fn level(servers: &[Server]) {
    let floor = |server: &Server| server.info("lockfence")["lockfence_token_floor"].parse::<u64>().unwrap();
    let level = servers.iter().map(floor).max().unwrap() + 1_000_000;
    for server in servers {
        let mut conn = server.connect();
        assert_eq!(cmd!(conn, "LOCK.ACQUIRE", "level", "me", 600_000, "MINTOKEN", level).token(), level);
        assert_eq!(cmd!(conn, "LOCK.RELEASE", "level", "me").int(), 1);
    }
}

impl Nodes {
    fn start(kind: ServerKind, count: usize) -> Self {
        let servers: Vec<Server> = (0..count).map(|_| Server::start(kind)).collect();
        level(&servers);
        let proxies = servers.iter().map(Proxy::to).collect();
        Self { servers, proxies }
    }

    /// A client that is already connected to each node.
    async fn client(&self) -> Lockfence {
        let builder =
            self.proxies.iter().fold(Lockfence::builder(), |builder, proxy| builder.node(proxy.url()));
        let locks = builder.ttl(TTL).node_timeout(Duration::from_secs(20)).build().unwrap();
        let held = self.acquire_at(&locks, "warm up", Options::try_once()).await;
        held.release().await;
        assert!(locks.settled(LONG).await);
        self.wait_answered();
        locks
    }

    /// Acquires the lock and waits until all nodes have granted it, not only a majority.
    async fn acquire_at(&self, locks: &Lockfence, lock: &str, options: Options) -> Held {
        let held = locks.acquire(lock, options).await.unwrap();
        self.wait_everywhere(lock);
        held
    }

    fn wait_everywhere(&self, lock: &str) {
        let state = |server: &Server| cmd!(server.connect(), "LOCK.INFO", lock);
        for server in &self.servers {
            wait_until(
                "held",
                LONG,
                || state(server),
                |info| !info.is_nil() && info.field("state").text() == "held",
            );
        }
    }

    /// Waits until every request has its reply.
    fn wait_answered(&self) {
        for proxy in &self.proxies {
            wait_until("all answered", LONG, || proxy.stats(), |stats| stats.requests == stats.replies);
        }
    }

    fn costs(&self) -> Vec<Cost> {
        let cost = |proxy: &Proxy| {
            let stats = proxy.stats();
            Cost { requests: stats.requests, round_trips: stats.round_trips }
        };
        self.proxies.iter().map(cost).collect()
    }

    fn costs_since(&self, before: &[Cost]) -> Vec<Cost> {
        let since = |(now, before): (Cost, &Cost)| Cost {
            requests: now.requests - before.requests,
            round_trips: now.round_trips - before.round_trips,
        };
        self.costs().into_iter().zip(before).map(since).collect()
    }

    /// The node whose queue has that many waiters for the lock.
    fn queue_node(&self, lock: &str, waiters: i64) -> usize {
        let at = || {
            let waits = |server: &Server| {
                let info = cmd!(server.connect(), "LOCK.INFO", lock);
                !info.is_nil() && info.field("waiters").int() == waiters
            };
            self.servers.iter().position(waits)
        };
        wait_until("a waiter", LONG, at, Option::is_some).unwrap()
    }
}

/// Asks for the lowest cost of 20 rounds: on a busy machine a late node may need a further request.
async fn expect_one_round_trip_each(nodes: &Nodes) {
    let locks = nodes.client().await;
    let mut costs = Vec::new();
    for round in 0..20 {
        let lock = format!("lock:{}", round % 3);
        let before = nodes.costs();
        let held = nodes.acquire_at(&locks, &lock, Options::wait_up_to(LONG)).await;
        nodes.wait_answered();
        let acquire = nodes.costs_since(&before);
        let before = nodes.costs();
        assert_eq!(held.release().await, Released::Ended);
        assert!(locks.settled(LONG).await);
        nodes.wait_answered();
        costs.push([acquire, nodes.costs_since(&before)]);
    }
    let one = vec![ONE; nodes.proxies.len()];
    assert!(costs.contains(&[one.clone(), one]), "{costs:?}");
}

server_tests! {
    fn a_free_lock_costs_one_round_trip_to_acquire_and_one_to_release(kind: ServerKind) {
        for count in [1, 3] {
            let nodes = Nodes::start(kind, count);
            run(expect_one_round_trip_each(&nodes));
        }
    }

    /// The holder's release, and on a quorum the waiter's round. On a busy machine a request may overtake another, and one
    /// more is sent; so one cheap round of 50 is enough.
    fn a_lock_passed_to_a_waiter_costs_one_round_trip_and_two_on_a_quorum(kind: ServerKind) {
        for (count, cost) in [(1, ONE), (3, Cost { requests: 2, round_trips: 2 })] {
            // New nodes for each round: a wait that the head gives up never gets a reply.
            let is_cheap = async |_| {
                let nodes = Nodes::start(kind, count);
                let (one, other) = (nodes.client().await, nodes.client().await);
                let held = nodes.acquire_at(&one, "lock", Options::try_once()).await;
                let waiting = tokio::spawn(async move { other.acquire("lock", Options::wait_up_to(LONG)).await });
                nodes.queue_node("lock", 1);
                wait_until("all replies but the waiter's", LONG, || unanswered(&nodes), |count| *count == 1);
                let before = nodes.costs();
                held.release().await;
                let _next = waiting.await.unwrap().unwrap();
                let look = || (unanswered(&nodes), nodes.costs_since(&before));
                let (_, costs) = wait_until("all replies, or a further request", LONG, look, |(open, costs)| {
                    *open == 0 || costs.iter().any(|node| node.requests > cost.requests)
                });
                costs == vec![cost; count]
            };
            assert!(run(any_of_50(is_cheap)), "{count} nodes");
        }
    }

    fn a_contended_lock_on_one_server_costs_two_requests(kind: ServerKind) {
        let nodes = Nodes::start(kind, 1);
        run(async {
            let locks = nodes.client().await;
            let is_cheap = async |_| {
                cmd!(nodes.servers[0].connect(), "LOCK.ACQUIRE", "lock", "other", 100).token();
                let before = nodes.costs();
                locks.acquire("lock", Options::wait_forever()).await.unwrap().release().await;
                nodes.costs_since(&before)[0].requests == 2
            };
            assert!(any_of_50(is_cheap).await);
        });
    }

    fn a_refused_try_costs_one_round_trip(kind: ServerKind) {
        let nodes = Nodes::start(kind, 3);
        run(async {
            let (one, other) = (nodes.client().await, nodes.client().await);
            let held = nodes.acquire_at(&one, "lock", Options::try_once()).await;
            // A node that answers late also gets a RELEASE, so one cheap try of 50 is enough.
            let is_cheap = async |_| {
                let before = nodes.costs();
                assert!(matches!(other.try_acquire("lock").await, Err(Error::Held { .. })));
                assert!(other.settled(LONG).await, "long before the ttl of {TTL:?}");
                nodes.wait_answered();
                nodes.costs_since(&before) == vec![ONE; 3]
            };
            assert!(any_of_50(is_cheap).await);
            held.release().await;
        });
    }
}

async fn any_of_50(holds: impl AsyncFn(u32) -> bool) -> bool {
    for round in 0..50 {
        if holds(round).await {
            return true;
        }
    }
    false
}

fn unanswered(nodes: &Nodes) -> u64 {
    nodes.proxies.iter().map(Proxy::stats).map(|stats| stats.requests - stats.replies).sum()
}
