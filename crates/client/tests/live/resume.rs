//! Only the first `resume` of a detached lock gets it.

use std::time::Duration;

use futures_util::future::join_all;
use lockfence_client::{Error, Lost, Options, Released};
use lockfence_testkit::{Direction, Proxy, Server, ServerKind, cmd};

use crate::relay::{Fault, relayed};
use crate::{LONG, client, client_of, get, is_free, ms, patient_client, run, three, until, wait_everywhere};

fn holder(server: &Server) -> String {
    let info = cmd!(server.connect(), "LOCK.INFO", "lock");
    if is_free(server) { String::new() } else { info.field("owner").text() }
}

#[test]
fn only_the_first_resume_gets_the_lock_and_becomes_its_holder() {
    let servers = three(ServerKind::System);
    for servers in [&servers[..1], &servers[..]] {
        let urls: Vec<String> = servers.iter().map(|server| server.url().to_string()).collect();
        let (web, worker) = (client(servers), client_of(urls.iter().map(String::as_str)).name("worker"));
        let worker = worker.build().unwrap();
        run(async {
            let mut held = get(&web, Options::wait_up_to(LONG)).await;
            let token = held.token();
            for _ in 0..2 {
                let detached = held.detach().await.unwrap();
                held = worker.resume(&detached).await.unwrap();
                for late in [&web, &worker] {
                    let error = late.resume(&detached).await.unwrap_err();
                    assert!(matches!(error, Error::Lost(Lost::Broken(_))), "{error:?}");
                    assert!(error.to_string().contains("already resumed"), "{error}");
                }
                let info = web.info("lock").await.unwrap().unwrap();
                assert_eq!((info.holder.to_string(), held.token()), ("worker".to_owned(), token));
            }
            assert_eq!(held.release().await, Released::Ended);
        });
    }
}

#[test]
fn concurrent_resumes_never_share_an_owner_in_doubt() {
    let (_servers, relays, locks) = relayed(1);
    run(async {
        let detached = get(&locks, Options::try_once()).await.detach().await.unwrap();
        relays[0].fail("OWNER", 1, Fault::Unconfirmed);
        assert!(matches!(locks.resume(&detached).await, Err(Error::Indeterminate(_))));
        let results = join_all((0..5).map(|_| locks.resume(&detached))).await;
        assert_eq!(results.iter().flatten().count(), 1, "{results:?}");
    });
}

#[test]
fn a_cancelled_resume_can_be_repeated_by_another_client_of_the_process() {
    let server = Server::start(ServerKind::System);
    let proxy = Proxy::to(&server);
    let locks = patient_client(&proxy.url());
    run(async {
        let detached = get(&locks, Options::try_once()).await.detach().await.unwrap();
        let before = holder(&server);
        proxy.hold(Direction::ToClient);
        tokio::select! {
            result = locks.resume(&detached) => panic!("{result:?}"),
            () = until(|| holder(&server) != before) => {}
        }
        proxy.pass();
        assert!(locks.settled(LONG).await);
        let other = client_of([server.url().as_str()]).name("other").build().unwrap();
        assert_eq!(other.resume(&detached).await.unwrap().release().await, Released::Ended);
    });
}

#[test]
fn the_winner_releases_the_detached_owner_on_a_server_that_it_missed() {
    let (servers, relays, locks) = relayed(3);
    run(async {
        let held = get(&locks, Options::try_once()).await;
        wait_everywhere(&servers);
        let (before, detached) = (holder(&servers[0]), held.detach().await.unwrap());
        relays[0].fail("OWNER", 1, Fault::Rejects("LOADING"));
        let held = locks.resume(&detached).await.unwrap();
        until(|| holder(&servers[0]) != before).await;
        assert_eq!(held.release().await, Released::Ended);
    });
}

#[test]
fn a_module_without_the_owner_option_is_named() {
    let (_servers, relays, locks) = relayed(1);
    run(async {
        let detached = get(&locks, Options::try_once()).await.detach().await.unwrap();
        relays[0].fail("OWNER", usize::MAX, Fault::Rejects("ERR unexpected argument 'OWNER'"));
        let error = locks.resume(&detached).await.unwrap_err();
        assert!(matches!(error, Error::RefusedByNodes(_)) && error.to_string().contains("2.0.0"), "{error}");
    });
}

#[test]
fn the_handles_of_a_detached_lock_refuse_their_commands() {
    let servers = [Server::start(ServerKind::System)];
    let locks = client(&servers);
    run(async {
        let held = get(&locks, Options::try_once()).await;
        let set = redis::cmd("SET").arg("data").arg(1).take();
        let fences = [held.fence_here().unwrap(), held.fence(&locks).await.unwrap()];
        let transaction = held.transaction().call(&set);
        held.detach().await.unwrap();
        let mut results = vec![transaction.commit().await.map(drop)];
        for fenced in fences {
            results.extend([
                fenced.write("data", 1).await,
                fenced.call(&set).await.map(drop),
                fenced.check().await,
            ]);
            results.push(fenced.transaction().call(&set).commit().await.map(drop));
        }
        assert!(results.iter().all(|result| matches!(result, Err(Error::Fenced(_)))), "{results:?}");
    });
    assert!(cmd!(servers[0].connect(), "GET", "data").is_nil());
}

#[test]
fn a_detached_lock_can_last_longer_than_its_ttl_until_it_is_resumed() {
    let servers = three(ServerKind::System);
    for servers in [&servers[..1], &servers[..]] {
        let (locks, hour) = (client(servers), Duration::from_secs(3_600));
        run(async {
            let left = async || locks.info("lock").await.unwrap().unwrap().remaining;
            let detached = get(&locks, Options::wait_up_to(LONG)).await.detach_for(hour).await.unwrap();
            assert!(left().await > hour - LONG);
            let held = locks.resume(&detached).await.unwrap();
            assert!(left().await <= ms(8_000));
            assert!(matches!(held.detach_for(Duration::ZERO).await, Err(Error::Config(_))));
            assert_eq!(locks.try_acquire("lock").await.unwrap().release().await, Released::Ended);
        });
    }
}

#[test]
fn a_resume_after_a_crash_leaves_no_stand_in() {
    let servers = [Server::builder(ServerKind::System).may_die().start()];
    let locks = client(&servers);
    run(async {
        let detached = get(&locks, Options::try_once()).await.detach_for(10 * LONG).await.unwrap();
        servers[0].kill9();
        servers[0].restart();
        assert!(locks.try_acquire("lock").await.unwrap_err().is_busy());
        let error = locks.resume(&detached).await.unwrap_err();
        assert!(matches!(error, Error::Lost(_)) && error.to_string().contains("restarted"), "{error}");
        assert!(is_free(&servers[0]));
    });
}
