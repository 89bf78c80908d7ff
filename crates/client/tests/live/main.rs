//! The client on real servers.
#![allow(
    clippy::unwrap_used,
    clippy::expect_used,
    clippy::panic,
    clippy::indexing_slicing,
    clippy::arithmetic_side_effects,
    reason = "tests"
)]

mod addresses;
mod admin;
mod batches;
mod blocked_driver;
mod blocked_workers;
mod cancel;
mod cluster;
#[path = "../common/mod.rs"]
mod common;
mod connecting;
mod data_over_tls;
mod deferral;
mod distance;
mod durable;
mod endings;
mod errors;
mod examples;
mod faults;
mod fork;
mod given_up;
mod large_groups;
mod leases;
mod losses;
mod modes;
mod observer;
mod outages;
mod permissions;
mod places;
mod plain_driver;
mod quorum;
mod readers;
mod refused;
mod relay;
mod released;
mod replica_wait;
mod resume;
mod round_trips;
mod runtimes;
mod seeds;
mod semaphores;
mod sentinel;
mod slow_dns;
mod soak;
mod statistics;
mod threads;
mod too_old;
mod transactions;
mod unconfirmed;
mod waiters;
mod without_runtime;

use std::time::{Duration, Instant};

use lockfence_client::{Builder, Held, Lockfence, Options};
use lockfence_testkit::{Direction, Proxy, Server, ServerKind, cmd, wait_until};

pub(crate) use common::{LONG, run};

pub(crate) fn ms(ms: u64) -> Duration {
    Duration::from_millis(ms)
}

pub(crate) fn three(kind: ServerKind) -> Vec<Server> {
    (0..3).map(|_| Server::start(kind)).collect()
}

/// Timeouts far above what a loaded machine needs.
pub(crate) fn client_of<'u>(urls: impl IntoIterator<Item = &'u str>) -> Builder {
    urls.into_iter()
        .fold(Lockfence::builder(), |builder, url| builder.node(url))
        .ttl(ms(8_000))
        .node_timeout(ms(2_000))
}

pub(crate) fn client(servers: &[Server]) -> Lockfence {
    let urls: Vec<String> = servers.iter().map(Server::url).map(|url| url.to_string()).collect();
    client_of(urls.iter().map(String::as_str)).build().unwrap()
}

/// A client whose requests and leases outlast every wait of a test.
pub(crate) fn patient_client(url: &str) -> Lockfence {
    client_of([url]).ttl(10 * LONG).node_timeout(LONG / 2).build().unwrap()
}

/// Runs a test on one thread, where the locks' tasks begin in the order in which they were spawned.
pub(crate) fn run_in_order<T>(test: impl Future<Output = T>) -> T {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
    runtime.block_on(async { tokio::time::timeout(LONG * 4, test).await.expect("in time") })
}

/// Waits for a condition, and lets other tasks run meanwhile.
pub(crate) async fn until(condition: impl Fn() -> bool) {
    let began = Instant::now();
    while !condition() {
        assert!(began.elapsed() < LONG, "the condition was never met");
        tokio::time::sleep(ms(5)).await;
    }
}

/// Opens the shared connection and one for waiting.
pub(crate) async fn warm_up(locks: &Lockfence) {
    for options in [Options::try_once(), Options::wait_up_to(LONG)] {
        get(locks, options).await.release().await;
    }
}

/// Forwards the replies to all requests so far, and holds later ones.
///
/// Under [`run_in_order`] the client cannot send meanwhile, so each call is one round trip, however slow the machine is. The
/// proxy's own count also includes the periodic checks of held locks, and each part of a burst that the client sends slowly.
pub(crate) fn answer_once(proxy: &Proxy) {
    proxy.pass();
    wait_until("all replies", LONG, || proxy.stats(), |stats| stats.replies == stats.requests);
    proxy.hold(Direction::ToClient);
}

/// How often the server has run `command`, which is in lower case.
pub(crate) fn calls(server: &Server, command: &str) -> usize {
    let stats = cmd!(server.connect(), "INFO", "commandstats").text().to_lowercase();
    let Some((_, calls)) = stats.split_once(&format!("cmdstat_{command}:calls=")) else { return 0 };
    calls.split(',').next().unwrap().parse().unwrap()
}

pub(crate) fn info(server: &Server, field: &str) -> String {
    let reply = cmd!(server.connect(), "LOCK.INFO", "lock");
    if reply.is_nil() { "none".to_owned() } else { format!("{:?}", reply.field(field)) }
}

pub(crate) fn is_free(server: &Server) -> bool {
    let reply = cmd!(server.connect(), "LOCK.INFO", "lock");
    reply.is_nil() || reply.field("state").text() == "free"
}

/// Waits for `times` renewals.
pub(crate) async fn renewed(held: &Held, times: u32) {
    for _ in 0..times {
        let valid_until = || Instant::now() + held.remaining();
        let before = valid_until() + ms(100);
        while valid_until() < before {
            tokio::time::sleep(ms(10)).await;
        }
    }
}

/// Waits until all nodes have granted the lock; `acquire` returns when a majority has.
pub(crate) fn wait_everywhere(servers: &[Server]) {
    wait_until("held at all nodes", LONG, || servers.iter().all(|server| !is_free(server)), |held| *held);
}

/// Waits until a release has reached all nodes; `release` and `settled` do not wait for a slow one. A lease of
/// [`client_of`] that was not released lasts longer than this waits.
#[track_caller]
pub(crate) fn wait_released(servers: &[Server]) {
    wait_until("free at all nodes", ms(5_000), || servers.iter().all(is_free), |free| *free);
}

pub(crate) fn add_replica(primary: &Server, replica: &Server) {
    replica.replicate_from(primary);
    wait_for_replica(primary, replica);
}

/// Waits until `replica` acknowledges writes. That can be a second after it is in sync.
pub(crate) fn wait_for_replica(primary: &Server, replica: &Server) {
    replica.wait_in_sync(primary);
    let mut conn = primary.connect();
    cmd!(conn, "SET", "acknowledged", 1).ok();
    assert_eq!(cmd!(conn, "WAIT", 1, 0).int(), 1);
}

pub(crate) async fn get(locks: &Lockfence, options: Options) -> Held {
    locks.acquire("lock", options).await.unwrap()
}
