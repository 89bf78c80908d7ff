//! Synchronous work that blocks tokio's workers, and runtimes that have stopped.

use std::sync::mpsc::{self, RecvTimeoutError};
use std::thread;
use std::time::Instant;

use futures_util::FutureExt as _;
use futures_util::future::try_join_all;
use lockfence_client::{Error, Held, Lockfence, Lost, Options};
use lockfence_testkit::{Server, ServerKind, cmd, wait_until};
use tokio::runtime::{Builder, Runtime};

use crate::common::runtime;
use crate::{LONG, client, get, is_free, ms, run, three};

fn one_thread() -> Runtime {
    Builder::new_current_thread().enable_all().build().unwrap()
}

/// Blocks the thread until the lease is renewed or has ended, and returns whether it was renewed.
fn blocks_until_renewed(held: &Held) -> bool {
    let valid_until = || Instant::now() + held.remaining();
    let before = valid_until() + ms(100);
    wait_until("a renewal or a loss", LONG, valid_until, |until| *until > before || !held.is_held());
    held.is_held()
}

async fn works(locks: Lockfence) -> bool {
    let held = get(&locks, Options::try_once()).await;
    // The worker that polls the timers also runs the task that a timer wakes. The other worker is asleep by then.
    tokio::time::sleep(ms(200)).await;
    blocks_until_renewed(&held)
}

#[test]
fn a_lock_is_renewed_while_its_task_blocks_a_worker() {
    let setups = [vec![Server::start(ServerKind::System)], three(ServerKind::System)];
    thread::scope(|scope| {
        for servers in &setups {
            let locks = client(servers);
            scope.spawn(|| assert!(run(async { tokio::spawn(works(locks)).await.unwrap() })));
        }
    });
}

/// A request wakes the connection's task, which tokio then keeps for the worker that is about to block.
#[test]
fn a_lock_is_renewed_while_its_task_blocks_beside_an_open_request() {
    async fn works_beside(locks: Lockfence, request: &'static str) -> bool {
        let held = locks.acquire(request, Options::wait_up_to(LONG)).await.unwrap();
        let fenced = held.fence_here().unwrap();
        fenced.check().await.unwrap();
        tokio::time::sleep(ms(200)).await;
        let open = async {
            match request {
                "extend" => held.extend().await,
                "info" => locks.info("other").await.map(drop),
                _ => fenced.write("data", 1).await,
            }
        };
        tokio::join!(biased; open, async { blocks_until_renewed(&held) }).1
    }
    let servers = [Server::start(ServerKind::System)];
    thread::scope(|scope| {
        for request in ["extend", "info", "write"] {
            let (locks, runtime) = (
                client(&servers),
                Builder::new_multi_thread().worker_threads(2).enable_all().build().unwrap(),
            );
            scope.spawn(move || {
                assert!(runtime.block_on(runtime.spawn(works_beside(locks, request))).unwrap(), "{request}")
            });
        }
    });
}

#[test]
fn a_runtime_that_ends_with_a_held_lock_is_freed() {
    let servers = [Server::start(ServerKind::System)];
    let (locks, (alive, freed)) = (client(&servers), mpsc::channel::<()>());
    // Only the last handle of the runtime drops its callbacks.
    let keeps_sender = move || _ = &alive;
    let own = Builder::new_multi_thread().worker_threads(2).on_thread_park(keeps_sender).enable_all().build();
    let held = own.unwrap().block_on(get(&locks, Options::try_once()));
    drop((held, locks));
    assert_eq!(freed.recv_timeout(LONG), Err(RecvTimeoutError::Disconnected));
}

#[test]
fn a_lock_is_renewed_while_its_only_worker_is_blocked() {
    let servers = three(ServerKind::System);
    for servers in [&servers[..1], &servers[..]] {
        let work = async |held: &Held| blocks_until_renewed(held) && blocks_until_renewed(held);
        assert!(
            one_thread()
                .block_on(client(servers).with_lock("lock", Options::wait_up_to(LONG), work))
                .unwrap()
        );
    }
}

#[test]
fn a_guard_outlives_its_runtime() {
    let servers = [Server::start(ServerKind::System)];
    let locks = client(&servers);
    let held = one_thread().block_on(get(&locks, Options::try_once()));
    assert!(blocks_until_renewed(&held));
    drop(held);
    assert!(is_free(&servers[0]), "without a runtime to wait for the release, the drop does");
}

#[test]
fn a_runtime_at_rest_delays_neither_a_request_nor_its_reply() {
    let servers = [Server::start(ServerKind::System)];
    let (locks, at_rest) = (client(&servers), one_thread());
    let held = at_rest.block_on(get(&locks, Options::try_once()));
    let fenced = held.fence_here().unwrap();
    at_rest.block_on(fenced.check()).unwrap();
    // Larger than the socket's buffers, so that each write is partial.
    let value = vec![b'x'; 16 << 20];
    let mut writes = Box::pin(try_join_all(["a", "b"].map(|key| fenced.write(key, value.as_slice()))));
    servers[0].pause();
    at_rest.block_on(async { assert!((&mut writes).now_or_never().is_none()) });
    servers[0].resume();
    let written = || cmd!(servers[0].connect(), "STRLEN", "b").int();
    wait_until("the second write", LONG, written, |length| *length == 16 << 20);
    one_thread().block_on(writes).unwrap();
    assert!(one_thread().block_on(fenced.read::<Vec<u8>>("a")).unwrap() == value);
}

#[test]
fn work_that_sees_its_lease_end_in_an_outage_learns_of_the_server() {
    let servers = [Server::builder(ServerKind::System).may_die().start()];
    let locks = client(&servers);
    let work = async |held: &Held| {
        servers[0].kill9();
        // This notices the end before the timer of the lock's task does.
        while held.is_held() {
            thread::sleep(held.remaining().saturating_sub(ms(2)));
        }
    };
    let lost = runtime().block_on(locks.with_lock("lock", Options::wait_up_to(LONG).ttl(ms(3_000)), work));
    assert!(matches!(lost, Err(Error::Lost(Lost::NoQuorum(_)))), "{lost:?}");
}

#[test]
fn work_that_outlasts_max_hold_is_not_called_a_stall() {
    let servers = [Server::start(ServerKind::System)];
    let locks = client(&servers);
    let work = async |held: &Held| thread::sleep(held.remaining() + ms(1));
    let lost = one_thread().block_on(locks.with_lock("lock", Options::try_once().max_hold(ms(100)), work));
    assert!(matches!(lost, Err(Error::Lost(Lost::HeldTooLong))), "{lost:?}");
}

#[test]
#[ignore = "long: make test-all"]
fn spawn_blocking_keeps_the_lock_on_a_runtime_with_one_thread() {
    let servers = [Server::start(ServerKind::System)];
    let locks = client(&servers);
    one_thread().block_on(async {
        let held = get(&locks, Options::try_once()).await;
        assert!(tokio::task::spawn_blocking(move || blocks_until_renewed(&held)).await.unwrap());
    });
}
