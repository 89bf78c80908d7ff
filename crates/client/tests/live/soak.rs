//! Eight workers on three locks during failovers and slot moves, for 5 to 600 s, by `LOCKFENCE_LENGTH`.

use std::fs::File;
use std::io::Write;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::{Duration, Instant};

use lockfence_client::{Builder, Error, Lockfence, Options};
use lockfence_testkit::{Cluster, Reply, Sentinel, Server, ServerKind, cmd, key_slot, wait_until};
use tokio::task::JoinHandle;

use crate::{LONG, ms};

fn seconds() -> Duration {
    Duration::from_secs(lockfence_testkit::by_length(5, 20, 600))
}

/// Each lock with a data key in the same slot.
const LOCKS: [(&str, &str); 3] =
    [("lock", "{lock}:data"), ("lock:{a}", "data:{a}"), ("lock:{b}", "data:{b}")];

#[derive(Default)]
struct Seen {
    /// The highest token granted so far, for each lock.
    tokens: [AtomicU64; 3],
    grants: AtomicU64,
    refused: AtomicU64,
}

/// Acquires one lock after the other, writes through its fence, and releases it.
async fn work(locks: Lockfence, worker: usize, seen: Arc<Seen>, over: Arc<AtomicBool>) {
    for lock in (0..LOCKS.len()).cycle().skip(worker) {
        if over.load(Ordering::SeqCst) {
            return;
        }
        let (name, key) = LOCKS[lock];
        let before = seen.tokens[lock].load(Ordering::SeqCst);
        let began = Instant::now();
        let held = match locks.acquire(name, Options::wait_up_to(ms(5_000))).await {
            Ok(held) => held,
            Err(Error::TimedOut { .. } | Error::NoQuorum(_) | Error::Indeterminate(_)) => {
                assert!(began.elapsed() < LONG, "asked to wait 5 s, waited {:?}", began.elapsed());
                seen.refused.fetch_add(1, Ordering::SeqCst);
                continue;
            }
            Err(other) => panic!("{other:?}"),
        };
        assert!(held.token() > before, "{name}: {} after {before}", held.token());
        seen.tokens[lock].fetch_max(held.token(), Ordering::SeqCst);
        seen.grants.fetch_add(1, Ordering::SeqCst);
        match held.fence_here().unwrap().write(key, held.token()).await {
            Ok(()) | Err(Error::Fenced(_) | Error::Indeterminate(_) | Error::Refused(_)) => {}
            Err(other) => panic!("{other:?}"),
        }
        held.release().await;
    }
}

/// Runs eight workers and calls `fault` again and again meanwhile.
fn soak(builder: &Builder, fault: impl Fn(usize)) {
    let (seen, over) = (Arc::new(Seen::default()), Arc::new(AtomicBool::new(false)));
    let clients: Vec<Lockfence> = (0..2).map(|_| builder.clone().build().unwrap()).collect();
    let runtime = tokio::runtime::Builder::new_multi_thread().worker_threads(2).enable_all().build().unwrap();
    let (until, mut faults) = (Instant::now() + seconds(), 0);
    let spawn =
        |worker: usize| runtime.spawn(work(clients[worker % 2].clone(), worker, seen.clone(), over.clone()));
    let workers: Vec<_> = (0..8).map(spawn).collect();
    while Instant::now() < until {
        fault(faults);
        faults += 1;
        let grants = || seen.grants.load(Ordering::SeqCst);
        let before = grants();
        std::thread::sleep(ms(700));
        // More than the workers can have had from before the fault. The error of one that has failed comes below.
        let has_failed = || workers.iter().any(JoinHandle::is_finished);
        wait_until("grants after the fault", LONG, grants, |now| *now > before + 10 || has_failed());
    }
    over.store(true, Ordering::SeqCst);
    runtime.block_on(async {
        for worker in workers {
            tokio::time::timeout(LONG, worker).await.expect("in time").unwrap();
        }
        for client in &clients {
            assert!(client.settled(LONG).await);
        }
    });
    let grants = seen.grants.load(Ordering::SeqCst);
    eprintln!("{faults} faults, {grants} grants, {} refused", seen.refused.load(Ordering::SeqCst));
}

/// Makes the sentinel replace a primary that no longer answers. That one comes back as a replica.
fn replace(old: &Server, sentinel: &Sentinel) {
    sentinel.failover();
    let new = wait_until("a new primary", LONG, || sentinel.primary_port(), |port| *port != old.port());
    old.kill9();
    let mut settings = File::options().append(true).open(old.dir().join("redis.conf")).unwrap();
    writeln!(settings, "replicaof 127.0.0.1 {new}").unwrap();
    old.restart();
    // This names the new primary only when the failover has ended.
    let watched = || cmd!(sentinel.connect(), "SENTINEL", "MASTER", sentinel.name()).field("port").text();
    wait_until("the end of the failover", LONG, watched, |port| *port == new.to_string());
}

/// In turn the primary is killed, loses its connections, or hangs.
///
/// Tokens need not rise while there are two primaries, so the sentinel replaces none on its own.
#[test]
#[ignore = "long: make test-all"]
fn tokens_rise_over_failovers() {
    let kind = ServerKind::System;
    let servers: Vec<Server> = (0..3).map(|_| Server::builder(kind).may_die().start()).collect();
    for replica in &servers[1..] {
        replica.replicate_from(&servers[0]);
        replica.wait_in_sync(&servers[0]);
    }
    let sentinel = Sentinel::of(&servers[0]).down_after_ms(600_000).start();
    sentinel.wait_known(2, 0);
    let primary = || {
        let port = sentinel.primary_port();
        servers.iter().find(|server| server.port() == port).unwrap()
    };
    let url = format!("redis+sentinel://127.0.0.1:{}/main", sentinel.server().port());
    let builder = Lockfence::builder().node(url).ttl(ms(4_000)).node_timeout(ms(800));
    soak(&builder, |fault| {
        let old = primary();
        // Within 30 s of a promotion, the next primary must know at least one token of this one.
        for replica in servers.iter().filter(|server| server.port() != old.port()) {
            replica.wait_in_sync(old);
        }
        match fault % 3 {
            0 => {
                old.kill9();
                replace(old, &sentinel);
            }
            1 => drop(cmd!(old.connect(), "CLIENT", "KILL", "TYPE", "normal")),
            _ => {
                old.pause();
                replace(old, &sentinel);
            }
        }
    });
    for (lock, _) in LOCKS {
        let is_free = |info: &Reply| info.is_nil() || info.field("state").text() == "free";
        wait_until("the release", LONG, || cmd!(primary().connect(), "LOCK.INFO", lock), is_free);
    }
}

#[test]
#[ignore = "long: make test-all"]
fn locks_keep_working_while_their_slots_move() {
    let kind = ServerKind::System;
    let cluster = Cluster::start(kind);
    let url = format!("redis+cluster://127.0.0.1:{}", cluster.node(0).port());
    let builder = Lockfence::builder().node(url).ttl(ms(8_000)).node_timeout(ms(1_500));
    soak(&builder, |fault| {
        let (lock, _) = LOCKS[fault % 3];
        let from = cluster.owner_index(lock);
        cluster.move_slot(key_slot(lock.as_bytes()), from, (from + 1 + fault / 3 % 2) % 3);
    });
    for (lock, _) in LOCKS {
        let info = cmd!(cluster.connect_for(lock), "LOCK.INFO", lock);
        assert!(info.is_nil() || info.field("state").text() == "free", "{info:?}");
    }
}
