//! What a lost lock leaves on a quorum, and what the answers of too few nodes prove.

use lockfence_client::{Error, Held, Lockfence, Lost, Options, Released, blocking};
use lockfence_testkit::{Server, ServerKind, cmd, wait_until};

use crate::common::runtime;
use crate::{LONG, client, client_of, get, is_free, ms, run, three, wait_everywhere, wait_released};

fn options() -> Options {
    Options::try_once().ttl(10 * LONG)
}

fn break_at_two(servers: &[Server]) {
    wait_everywhere(servers);
    for server in &servers[..2] {
        cmd!(server.connect(), "LOCK.BREAK", "lock");
    }
}

/// A lock that is lost, and still has its lease at the last server.
async fn lost(locks: &Lockfence, servers: &[Server], options: Options) -> Held {
    let held = get(locks, options).await;
    break_at_two(servers);
    assert!(matches!(held.lost().await, Lost::Broken(_)));
    assert!(locks.settled(LONG).await, "a lost lock does not keep its client busy");
    assert!(!is_free(&servers[2]));
    held
}

#[test]
fn a_lost_lock_is_released_by_a_drop_on_any_thread() {
    let servers = three(ServerKind::System);
    let (runtime, locks) = (runtime(), client(&servers));
    drop(runtime.block_on(lost(&locks, &servers, options())));
    assert!(runtime.block_on(locks.settled(LONG)));
    wait_released(&servers);
}

#[test]
fn a_lost_lock_is_released_although_its_runtime_has_ended() {
    let servers = three(ServerKind::System);
    let held = runtime().block_on(lost(&client(&servers), &servers, options()));
    drop(held);
    wait_released(&servers);
}

/// Waits until the lease at `server` ends with a minimum time of `2 * LONG`, instead of the TTL of `options`.
#[track_caller]
fn wait_shortened(server: &Server) {
    let left = || {
        let info = cmd!(server.connect(), "LOCK.INFO", "lock");
        ms(if info.is_nil() { 0 } else { info.field("ttl-ms").int().max(0) as u64 })
    };
    let left = wait_until("a shorter lease", LONG, left, |left| *left <= 2 * LONG);
    assert!(left > LONG, "{left:?}");
}

#[test]
fn a_lost_lock_keeps_its_remaining_leases_for_its_minimum_time() {
    for ending in ["release", "drop", "drop after the runtime"] {
        let servers = three(ServerKind::System);
        let (runtime, locks) = (runtime(), client(&servers));
        let held = runtime.block_on(lost(&locks, &servers, options().hold_at_least(2 * LONG)));
        match ending {
            "release" => assert_eq!(runtime.block_on(held.release()), Released::NotHeld),
            "drop" => drop(held),
            _ => drop((runtime, held)),
        }
        wait_shortened(&servers[2]);
        assert!(servers[..2].iter().all(is_free), "{ending}");
    }
}

#[test]
fn release_now_ends_the_leases_of_a_lost_lock_despite_its_minimum_time() {
    let servers = three(ServerKind::System);
    let locks = client(&servers);
    run(async {
        let held = lost(&locks, &servers, options().hold_at_least(2 * LONG)).await;
        assert_eq!(held.release_now().await, Released::NotHeld);
        wait_released(&servers);
    });
}

#[test]
fn a_resume_that_finds_the_lock_lost_releases_the_remaining_leases() {
    let servers = three(ServerKind::System);
    run(async {
        let held = get(&client(&servers), options().hold_at_least(2 * LONG)).await;
        // After `detach`, nothing sends the acquire to a server that is still connecting.
        wait_everywhere(&servers);
        let detached = held.detach().await.unwrap();
        break_at_two(&servers);
        let resumed = client(&servers).resume(&detached).await;
        assert!(matches!(resumed, Err(Error::Lost(_))), "{resumed:?}");
        wait_released(&servers);
    });
}

#[test]
fn a_blocking_block_keeps_its_leases_until_it_ends() {
    let servers = three(ServerKind::System);
    let urls: Vec<String> = servers.iter().map(|server| server.url().to_string()).collect();
    let locks = blocking::Lockfence::new(client_of(urls.iter().map(String::as_str))).unwrap();
    let result = locks.with_lock("lock", options(), |held| {
        break_at_two(&servers);
        wait_until("the loss", LONG, || held.loss(), Option::is_some);
        std::thread::sleep(ms(100));
        assert!(!is_free(&servers[2]));
    });
    assert!(matches!(result, Err(Error::Lost(_))), "{result:?}");
    wait_released(&servers);
}

#[test]
fn one_refusal_beside_a_node_that_is_down_names_no_holder() {
    let servers = three(ServerKind::System);
    let locks = client(&servers);
    cmd!(servers[0].connect(), "LOCK.ACQUIRE", "lock", "stray/1", 600_000);
    servers[1].kill9();
    run(async {
        let error = locks.try_acquire("lock").await.unwrap_err();
        assert!(matches!(error, Error::Held { by: None, .. }), "{error:?}");
        let error = locks.acquire("lock", Options::wait_up_to(ms(500))).await.unwrap_err();
        assert!(!error.to_string().contains("stray"), "{error:?}");
    });
}
