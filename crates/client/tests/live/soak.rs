//! Eight workers on three locks while their slots move, for 5 to 600 s, by `LOCKFENCE_LENGTH`.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::{Duration, Instant};

use lockfence_client::{Builder, Error, Lockfence, Options};
use lockfence_testkit::{Cluster, ServerKind, cmd, key_slot, wait_until};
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
