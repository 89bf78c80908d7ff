//! Sixteen clients compete for one lock on five real servers that are killed, paused and cut off. Afterwards the
//! history is checked: tokens are unique and rise in real time, there is one holder at a time, no stale write succeeds,
//! and no write is lost. The clients' shares depend on the machine, and are only printed: the simulation checks them.
//!
//! `LOCKFENCE_LIVE_SECONDS` sets the length (default 4 to 8), `LOCKFENCE_LIVE_SEED` chooses other faults.
#![allow(
    clippy::unwrap_used,
    clippy::expect_used,
    clippy::panic,
    clippy::indexing_slicing,
    clippy::arithmetic_side_effects,
    reason = "tests"
)]

#[path = "../common/mod.rs"]
mod common;
mod judge;
mod nemesis;
mod worker;

use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use lockfence_client::{Lockfence, Lost, Options};
use lockfence_testkit::{Proxy, Server, ServerKind, cmd, server_tests, wait_until};

use common::{LONG, runtime};
use judge::{End, History, judge, smallest_share};
use nemesis::Nemesis;
use worker::{Client, Shared, TTL, Tally, Worker};

const NODES: usize = 5;
const WORKERS: usize = 16;
/// Enough turns for a holder to stall, and few enough for a slow machine.
const CALM_GRANTS: usize = 8 * WORKERS;

/// How long after its deadline a loss may be reported on a busy machine.
const REPORTED_WITHIN: Duration = Duration::from_secs(2);

fn number(name: &str) -> Option<u64> {
    std::env::var(name).ok().map(|value| value.parse().expect("a number"))
}

/// Nodes that write each change to disk before they answer, each behind a proxy.
fn start_nodes(kind: ServerKind) -> (Vec<Server>, Vec<Proxy>) {
    let node = || {
        let node = Server::builder(kind).may_die().arg("appendonly", "yes").arg("appendfsync", "always");
        node.start()
    };
    let nodes: Vec<Server> = (0..NODES).map(|_| node()).collect();
    let proxies = nodes.iter().map(Proxy::to).collect();
    (nodes, proxies)
}

fn client(proxies: &[Proxy], ttl: Duration) -> Lockfence {
    let builder = proxies.iter().fold(Lockfence::builder(), |builder, proxy| builder.node(proxy.url()));
    builder.ttl(ttl).build().unwrap()
}

struct Outcome {
    history: History,
    tally: Tally,
    /// How many of the grants were made before the faults began.
    calm: usize,
    faults: String,
}

/// The first quarter of the time has no faults, and lasts for at least [`CALM_GRANTS`]; in the last quarter the faults may
/// hit all nodes at once.
fn contend(kind: ServerKind, seconds: u64, seed: u64) -> Outcome {
    let (nodes, proxies) = start_nodes(kind);
    let data = Server::start(kind);
    let data_proxy = Proxy::to(&data);
    let began = Instant::now();
    let shared = Arc::new(Shared {
        began,
        history: Mutex::default(),
        tally: Mutex::default(),
        stop: AtomicBool::new(false),
        stalls_at: AtomicUsize::new(100),
    });
    let runtime = runtime();
    let data_client = || redis::Client::open(data_proxy.url()).unwrap();
    let mut workers = Vec::new();
    for id in 0..WORKERS {
        let client = Client::new(client(&proxies, TTL), data_client());
        let worker = Worker { id, client, data: data_client(), shared: Arc::clone(&shared), old: None };
        workers.push(runtime.spawn(worker.run()));
    }
    let quarter = Duration::from_millis(seconds * 250);
    std::thread::sleep(quarter);
    let grants = || shared.history.lock().unwrap().grants.len();
    wait_until("enough grants", 4 * LONG, grants, |grants| *grants >= CALM_GRANTS);
    let (calm, calm_until) = (grants(), Instant::now());
    let mut nemesis = Nemesis::new(&nodes, &proxies, &data_proxy, seed);
    nemesis.run(calm_until + 2 * quarter, false);
    nemesis.run(calm_until + 3 * quarter, true);
    let faults = format!("{:?}", nemesis.done);
    shared.stop.store(true, Ordering::Relaxed);
    runtime.block_on(async {
        for worker in workers {
            tokio::time::timeout(LONG * 2, worker).await.expect("each worker ends").expect("without a panic");
        }
    });
    for (node, server) in nodes.iter().enumerate() {
        let state = || {
            let info = cmd!(server.connect(), "LOCK.INFO", "lock");
            if info.is_nil() { (0, 0) } else { (info.field("holders").int(), info.field("waiters").int()) }
        };
        let left = wait_until("no holder and no waiter", TTL + LONG, state, |left| *left == (0, 0));
        assert_eq!(left, (0, 0), "node {node}");
    }
    let register = cmd!(data.connect(), "GET", "register").text().parse().unwrap();
    let mut history = shared.history.lock().unwrap().clone();
    history.register = register;
    Outcome { history, tally: shared.tally.lock().unwrap().clone(), calm, faults }
}

fn report(kind: ServerKind, seconds: u64, seed: u64, outcome: &Outcome) -> String {
    let Outcome { history, tally, calm, faults } = outcome;
    let count = |end: End| history.writes.iter().filter(|write| write.end == end).count();
    let late = |end: End| history.late_writes.iter().filter(|write| write.end == end).count();
    format!(
        "{kind}, {seconds} s, seed {seed}: {} grants ({calm} in the calm quarter, smallest share there {:.2}, over all \
         {:.2}), longest wait {} ms, {} attempts without the lock; {} writes, {} unknown, {} fenced; late writes: {} \
         fenced, {} before the next holder; {} stalls, loss reported at most {} ms late; {} times no fence\n{faults}",
        history.grants.len(),
        smallest_share(&history.grants[..*calm], WORKERS),
        smallest_share(&history.grants, WORKERS),
        tally.longest_wait_us / 1000,
        tally.not_had,
        count(End::Done),
        count(End::Unknown),
        count(End::Fenced),
        late(End::Fenced),
        late(End::Done),
        tally.lost,
        tally.lost_late_us / 1000,
        tally.fence_unreached,
    )
}

server_tests! {
    #[ignore = "long: make test-all"]
    fn sixteen_contenders_under_faults(kind: ServerKind) {
        let usual = if kind == ServerKind::System { 8 } else { 4 };
        let seconds = number("LOCKFENCE_LIVE_SECONDS").unwrap_or(usual);
        let seed = number("LOCKFENCE_LIVE_SEED").unwrap_or(1);
        println!("{kind}, {seconds} s, seed {seed}: begins"); // so that a panic's output has the seed
        let outcome = contend(kind, seconds, seed);
        let report = report(kind, seconds, seed, &outcome);
        println!("{report}");
        let violations = judge(&outcome.history);
        assert!(violations.is_empty(), "{report}\n{}", violations.iter().map(|v| format!("{v}\n")).collect::<String>());
        let Outcome { history, tally, calm, .. } = outcome;
        assert!(history.grants.len() > calm, "{report}");
        assert!(history.late_writes.iter().any(|write| write.end == End::Fenced), "{report}");
        assert!(tally.lost_late_us < REPORTED_WITHIN.as_micros() as u64, "{report}");
    }

    /// The connections stay open, but nothing arrives any more.
    fn a_client_cut_off_from_all_nodes_reports_the_loss_at_its_deadline(kind: ServerKind) {
        let nodes: Vec<Server> = (0..NODES).map(|_| Server::start(kind)).collect();
        let proxies: Vec<Proxy> = nodes.iter().map(Proxy::to).collect();
        let runtime = runtime();
        runtime.block_on(async {
            let locks = client(&proxies, TTL);
            let held = locks.acquire("lock", Options::wait_up_to(LONG)).await.unwrap();
            let mut deadline = Instant::now() + held.remaining();
            let look = |deadline: Instant| deadline.max(Instant::now() + held.remaining());
            let renewed = deadline + Duration::from_millis(100);
            while deadline < renewed {
                deadline = look(deadline);
                tokio::time::sleep(Duration::from_millis(5)).await;
            }
            proxies.iter().for_each(Proxy::black_hole);
            let cut_off = Instant::now();
            let lost = loop {
                deadline = look(deadline);
                match tokio::time::timeout(Duration::from_millis(5), held.lost()).await {
                    Ok(lost) => break lost,
                    Err(_) => assert!(held.is_held() || Instant::now() >= deadline),
                }
            };
            let reported = Instant::now();
            assert!(matches!(&lost, Lost::NoQuorum(nodes) if nodes.len() >= 3), "{lost}");
            assert!(!held.is_held());
            assert!(reported <= deadline + REPORTED_WITHIN, "{:?} after the deadline", reported - deadline);
            assert!(deadline <= cut_off + TTL, "renewed after the cut");
        });
    }
}
