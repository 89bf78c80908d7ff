//! A group asks for its free locks in batches.

use std::time::Duration;

use futures_util::FutureExt as _;
use lockfence_client::{Error, Options, Released, Stats};
use lockfence_testkit::{Direction, Proxy, Server, ServerKind, cmd};

use crate::{LONG, answer_once, calls, ms, patient_client, run, run_in_order, until};

const WAIT: Options = Options::wait_up_to(LONG);

/// The batches of eight locks are 0, 1, 2 to 3, and 4 to 7.
fn names(count: usize) -> Vec<String> {
    (0..count).map(|number| format!("{number:02}")).collect()
}

/// Which of the first eight locks are held.
fn held(server: &Server) -> Vec<usize> {
    let (mut conn, names) = (server.connect(), names(8));
    let is_held = |number: &usize| {
        let info = cmd!(conn, "LOCK.INFO", &names[*number]);
        !info.is_nil() && info.field("holders").int() > 0
    };
    (0..8).filter(is_held).collect()
}

fn has_waiter(server: &Server, name: &str) -> bool {
    cmd!(server.connect(), "LOCK.INFO", name).field("waiters").int() == 1
}

#[test]
fn a_hundred_free_locks_take_few_round_trips() {
    let server = Server::start(ServerKind::System);
    let proxy = Proxy::to(&server);
    let locks = patient_client(&proxy.url());
    run_in_order(async {
        locks.acquire("connect", WAIT).await.unwrap().release().await;
        cmd!(server.connect(), "CONFIG", "RESETSTAT").ok();
        proxy.hold(Direction::ToClient);
        let acquires = [1, 2, 4, 8, 16, 32, 64, 100].map(|total| ("lock.acquire", total));
        let round_trips = async {
            for (command, total) in acquires.into_iter().chain([("lock.extend", 100), ("lock.release", 100)])
            {
                until(|| calls(&server, command) == total).await;
                answer_once(&proxy);
            }
        };
        let cycle = async { locks.acquire_all(names(100), WAIT).await.unwrap().release().await };
        assert_eq!(tokio::join!(cycle, round_trips).0, Released::Ended);
    });
}

#[test]
fn a_group_keeps_no_later_lock_while_it_waits() {
    let server = Server::start(ServerKind::System);
    let locks = patient_client(&server.url());
    cmd!(server.connect(), "LOCK.ACQUIRE", "05", "five/1", 600_000).token();
    cmd!(server.connect(), "LOCK.ACQUIRE", "06", "six/1", 600_000).token();
    run(async {
        let refused = locks.acquire_all(names(8), Options::try_once().hold_at_least(LONG)).await;
        assert!(matches!(&refused, Err(Error::Held { by: Some(by), .. }) if by.to_string() == "five"));
        assert_eq!(held(&server), [5, 6]);
        assert_eq!(locks.stats(), Stats { asked: 6, granted: 5, refused: 1, lost: 0 });
        let release = async {
            until(|| has_waiter(&server, "05")).await;
            assert_eq!(held(&server), [0, 1, 2, 3, 4, 5, 6]);
            assert_eq!(cmd!(server.connect(), "LOCK.RELEASE", "05", "five/1").int(), 1);
            assert_eq!(cmd!(server.connect(), "LOCK.RELEASE", "06", "six/1").int(), 1);
        };
        let (group, ()) = tokio::join!(locks.acquire_all(names(8), WAIT.hold_at_least(LONG)), release);
        assert!(
            group.unwrap().locks().iter().map(|held| held.name()).eq(names(8).iter().map(String::as_bytes))
        );
        assert_eq!(locks.stats(), Stats { asked: 14, granted: 13, refused: 1, lost: 0 });
    });
}

#[test]
fn a_group_that_is_not_polled_keeps_no_later_lock() {
    let server = Server::start(ServerKind::System);
    let locks = patient_client(&server.url());
    cmd!(server.connect(), "LOCK.ACQUIRE", "02", "two/1", 600_000).token();
    run_in_order(async {
        // The poll that gets the second lock also begins the batch.
        let mut group = Box::pin(locks.acquire_all(names(4), WAIT));
        while locks.stats().granted < 2 {
            tokio::time::sleep(ms(1)).await;
            assert!((&mut group).now_or_never().is_none());
        }
        until(|| calls(&server, "lock.release") == 1).await;
        assert_eq!(held(&server), [0, 1, 2]);
    });
}

#[test]
fn the_locks_of_a_cancelled_batch_can_be_acquired_at_once() {
    let server = Server::start(ServerKind::System);
    let proxy = Proxy::to(&server);
    let locks = patient_client(&proxy.url());
    run_in_order(async {
        locks.acquire("connect", WAIT).await.unwrap().release().await;
        // Only the first two locks get their replies.
        proxy.hold_after(Direction::ToClient, 2);
        tokio::select! {
            _ = locks.acquire_all(names(4), WAIT) => panic!("ended without a reply"),
            () = until(|| held(&server) == [0, 1, 2, 3]) => {}
        }
        proxy.pass();
        assert_eq!(locks.try_acquire("03").await.unwrap().release().await, Released::Ended);
    });
}

#[test]
fn a_lock_that_is_lost_when_the_wait_is_over_does_not_look_busy() {
    let server = Server::start(ServerKind::System);
    let proxy = Proxy::to(&server);
    let locks = patient_client(&proxy.url());
    run_in_order(async {
        locks.acquire("connect", WAIT).await.unwrap().release().await;
        // Only the first lock gets its reply.
        proxy.hold_after(Direction::ToClient, 1);
        let break_first = async {
            until(|| held(&server) == [0, 1]).await;
            cmd!(server.connect(), "LOCK.BREAK", "00").int();
            proxy.pass();
        };
        let group = locks.acquire_all(names(2), Options::wait_up_to(Duration::from_nanos(1)));
        let (group, ()) = tokio::join!(group, break_first);
        assert!(matches!(group, Err(Error::Lost(_))), "{group:?}");
    });
}

#[test]
fn groups_share_one_limit_on_their_batches() {
    let server = Server::start(ServerKind::System);
    let locks = patient_client(&server.url());
    cmd!(server.connect(), "LOCK.ACQUIRE", "02", "two/1", 600_000).token();
    run_in_order(async {
        // This group is no longer polled once it has begun a batch of 64 locks, which is the limit.
        let mut large = Box::pin(locks.acquire_all((0..128).map(|number| format!("large:{number}")), WAIT));
        while locks.stats().granted < 64 {
            assert!((&mut large).now_or_never().is_none());
            tokio::time::sleep(ms(1)).await;
        }
        tokio::select! {
            _ = locks.acquire_all(names(4), WAIT) => panic!("granted a held lock"),
            () = until(|| has_waiter(&server, "02")) => {}
        }
        assert!(cmd!(server.connect(), "LOCK.INFO", "03").is_nil(), "it was asked for in a batch");
    });
}
