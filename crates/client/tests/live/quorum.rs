//! One server, and a quorum of three.

use std::time::{Duration, Instant};

use lockfence_client::{ConfigError, Error, Lost, Options, Released};
use lockfence_testkit::{Direction, Proxy, Server, ServerKind, cmd, server_tests, wait_until};

use crate::{
    LONG, client, client_of, get, info, is_free, ms, renewed, run, three, wait_everywhere, wait_released,
};

server_tests! {
    fn one_server_grants_refuses_and_releases(kind: ServerKind) {
        let server = Server::start(kind);
        let urls = [server.url().to_string()];
        let locks = client_of(urls.iter().map(String::as_str)).name("worker-1").build().unwrap();
        run(async {
            let first = get(&locks, Options::try_once()).await;
            assert!(first.is_held() && first.remaining() > ms(1));
            match locks.try_acquire("lock").await {
                Err(Error::Held { by: Some(by), retry_after, .. }) => {
                    assert!(by.bytes().starts_with(b"worker-1/"), "{by:?}");
                    assert!(retry_after <= ms(8_000));
                }
                other => panic!("{other:?}"),
            }
            let here = first.fence_here().expect("one server");
            here.write("data", "one").await.unwrap();
            let token = first.token();
            assert_eq!(first.release().await, Released::Ended);
            let second = get(&locks, Options::try_once()).await;
            assert!(second.token() > token);
            assert!(matches!(here.write("data", "late").await, Err(Error::Fenced(_))));
            assert_eq!(cmd!(server.connect(), "GET", "data").text(), "one");
            drop(second);
            assert!(locks.settled(LONG).await);
            assert!(is_free(&server));
        });
    }

    fn a_released_lock_goes_to_the_waiter_with_a_higher_token(kind: ServerKind) {
        let servers = three(kind);
        let (one, other) = (client(&servers), client(&servers));
        run(async {
            let mut before = 0;
            for _ in 0..5 {
                let held = get(&one, Options::try_once()).await;
                assert!(held.token() > before);
                before = held.token();
                wait_everywhere(&servers);
                let waiting = tokio::spawn({
                    let other = other.clone();
                    async move { get(&other, Options::wait_up_to(LONG)).await }
                });
                wait_until("a waiter", LONG, || servers.iter().map(|server| info(server, "waiters")).any(|n| n.contains('1')), |seen| *seen);
                assert_eq!(held.release().await, Released::Ended);
                let second = waiting.await.unwrap();
                assert!(second.token() > before);
                before = second.token();
                assert_eq!(second.release().await, Released::Ended);
                wait_released(&servers);
            }
            assert!(one.settled(LONG).await && other.settled(LONG).await);
        });
    }

    fn a_waiter_moves_to_another_node_when_the_queue_node_dies(kind: ServerKind) {
        let servers: Vec<Server> = (0..3).map(|_| Server::builder(kind).may_die().start()).collect();
        let locks = client(&servers);
        run(async {
            let held = get(&locks, Options::try_once()).await;
            wait_everywhere(&servers);
            let waiting = tokio::spawn({
                let locks = locks.clone();
                async move { get(&locks, Options::wait_up_to(LONG)).await }
            });
            let queue_node = wait_until(
                "a waiter",
                LONG,
                || servers.iter().position(|server| info(server, "waiters").contains('1')),
                Option::is_some,
            )
            .unwrap();
            servers[queue_node].kill9();
            wait_until(
                "the waiter at another node",
                LONG,
                || servers.iter().enumerate().any(|(n, server)| n != queue_node && info(server, "waiters").contains('1')),
                |seen| *seen,
            );
            let token = held.token();
            held.release().await;
            let second = waiting.await.unwrap();
            assert!(second.token() > token);
            second.release().await;
        });
    }

    fn a_holder_learns_that_its_lock_is_broken_or_overwritten_before_its_next_renewal(kind: ServerKind) {
        let servers = three(kind);
        let locks = client(&servers);
        run(async {
            for end in [&["LOCK.BREAK", "lock"][..], &["SET", "lock", "data"]] {
                let held = get(&locks, Options::try_once().ttl(10 * LONG)).await;
                wait_everywhere(&servers);
                servers.iter().for_each(|server| drop(server.connect().cmd(end).no_err()));
                let lost = tokio::time::timeout(LONG, held.lost()).await.expect("before the next renewal");
                // One answer is enough if the third node does not count yet.
                assert!(matches!(&lost, Lost::Broken(nodes) if !nodes.is_empty()), "{lost}");
                assert!(!held.is_held());
                assert_eq!(held.release().await, Released::NotHeld);
            }
        });
    }

    fn a_lock_lost_to_a_demotion_names_the_server(kind: ServerKind) {
        let servers = [Server::start(kind), Server::start(kind)];
        let locks = client(&servers[..1]);
        run(async {
            let held = get(&locks, Options::wait_up_to(LONG).ttl(ms(2_000))).await;
            servers[0].replicate_from(&servers[1]);
            let lost = held.lost().await.to_string();
            assert!(lost.contains(&format!(":{}/0: it is a replica now (READONLY)", servers[0].port())), "{lost}");
        });
    }

    fn a_client_does_not_wait_for_one_hanging_server_of_three(kind: ServerKind) {
        let servers = three(kind);
        let urls: Vec<String> = servers.iter().map(Server::url).collect();
        let patient = client_of(urls.iter().map(String::as_str)).ttl(10 * LONG).node_timeout(2 * LONG);
        run(async {
            for stopped in &servers {
                stopped.pause();
                let locks = patient.clone().build().unwrap();
                let turn = async {
                    let held = get(&locks, Options::wait_forever()).await;
                    assert_eq!(held.release().await, Released::Ended);
                    assert!(locks.settled(LONG).await);
                };
                tokio::time::timeout(ms(10_000), turn).await.expect("long before a request times out");
                stopped.resume();
            }
        });
    }

    fn a_lock_is_lost_at_its_deadline_when_no_node_answers(kind: ServerKind) {
        let servers = three(kind);
        let proxies: Vec<Proxy> = servers.iter().map(Proxy::to).collect();
        let urls: Vec<String> = proxies.iter().map(|proxy| proxy.url().to_string()).collect();
        let locks = client_of(urls.iter().map(String::as_str)).build().unwrap();
        run(async {
            let began = Instant::now();
            let held = get(&locks, Options::try_once().ttl(ms(8_000))).await;
            proxies.iter().for_each(Proxy::black_hole);
            let lost = held.lost().await;
            assert!(matches!(&lost, Lost::NoQuorum(nodes) if nodes.len() >= 2), "{lost:?}");
            // A renewal may have gone out just before; the deadline is a ttl after it.
            assert!(began.elapsed() < ms(14_000), "{:?}", began.elapsed());
        });
    }

    fn a_cancelled_acquire_leaves_no_waiter_and_no_lease(kind: ServerKind) {
        let servers = three(kind);
        let locks = client(&servers);
        run(async {
            let held = get(&locks, Options::try_once()).await;
            wait_everywhere(&servers);
            let waiting = tokio::spawn({
                let locks = locks.clone();
                async move { get(&locks, Options::wait_forever()).await }
            });
            wait_until("a waiter", LONG, || servers.iter().any(|server| info(server, "waiters").contains('1')), |seen| *seen);
            waiting.abort();
            wait_until("no waiter", LONG, || servers.iter().all(|server| info(server, "waiters").contains('0')), |seen| *seen);
            assert!(matches!(
                locks.acquire("lock", Options::wait_up_to(ms(300))).await,
                Err(Error::TimedOut { by: Some(_), .. })
            ));
            assert_eq!(held.release().await, Released::Ended);
            assert!(locks.settled(LONG).await);
            wait_released(&servers);
        });
    }

    fn a_grant_whose_reply_is_lost_is_released(kind: ServerKind) {
        let servers = three(kind);
        let proxies: Vec<Proxy> = servers.iter().map(Proxy::to).collect();
        let urls: Vec<String> = proxies.iter().map(Proxy::url).collect();
        let locks = client_of(urls.iter().map(String::as_str)).ttl(ms(60_000)).build().unwrap();
        run(async {
            get(&locks, Options::try_once()).await.release().await;
            proxies.iter().for_each(|proxy| proxy.hold(Direction::ToClient));
            let result = locks.try_acquire("lock").await;
            assert!(matches!(&result, Err(Error::NoQuorum(nodes)) if nodes.len() == 3), "{result:?}");
            proxies.iter().for_each(Proxy::cut);
            proxies.iter().for_each(Proxy::pass);
            // 30 s: well before the lease of 60 s ends by itself.
            wait_until("the release", ms(30_000), || servers.iter().all(is_free), |free| *free);
        });
    }

    fn duration_max_is_accepted_for_every_time_limit(kind: ServerKind) {
        let server = [Server::start(kind)];
        let (holder, waiter) = (client(&server), client(&server));
        run(async {
            let held = get(&holder, Options::try_once()).await;
            let options = Options::wait_up_to(Duration::MAX);
            let waits = tokio::spawn(async move { get(&waiter, options).await });
            wait_until("a waiter", LONG, || info(&server[0], "waiters"), |seen| seen.contains('1'));
            let looked = holder.admin().within(Duration::MAX).look("lock", 0).await.pop().unwrap();
            assert_eq!(looked.answer.unwrap().unwrap().waiters, 1);
            held.release().await;
            assert_eq!(waits.await.unwrap().release().await, Released::Ended);
            assert!(holder.settled(Duration::MAX).await);
        });
    }

    /// Otherwise the loss of a second node's data would lose the lock.
    fn a_renewal_restores_the_lease_on_a_node_that_lost_its_data(kind: ServerKind) {
        let servers = three(kind);
        let locks = client(&servers);
        run(async {
            let held = get(&locks, Options::try_once().ttl(ms(8_000))).await;
            wait_everywhere(&servers);
            renewed(&held, 3).await;
            for (node, server) in servers.iter().enumerate().take(2) {
                cmd!(server.connect(), "CONFIG", "SET", "save", "");
                server.kill9();
                server.restart();
                let restored = async {
                    while is_free(server) {
                        tokio::time::sleep(ms(10)).await;
                    }
                    // The node counts from the next renewal, and one may have been under way: so wait for two.
                    renewed(&held, 2).await;
                };
                tokio::select! {
                    lost = held.lost() => panic!("lost at node {node}: {lost:?}"),
                    () = restored => {}
                }
            }
            assert!(held.is_held());
            assert_eq!(held.release().await, Released::Ended);
        });
    }

    fn a_fence_on_the_data_server_refuses_the_previous_holder(kind: ServerKind) {
        let servers = three(kind);
        let data = Server::start(kind);
        let data_client = redis::Client::open(data.url().to_string()).unwrap();
        let locks = client(&servers);
        run(async {
            let first = get(&locks, Options::try_once()).await;
            assert!(first.fence_here().is_none());
            let refused = first.fence(&locks).await;
            assert!(matches!(refused, Err(Error::Config(ConfigError::DataOnQuorum { nodes: 3 }))), "{refused:?}");
            let fenced = first.fence(&data_client).await.unwrap();
            fenced.write("data", "one").await.unwrap();
            fenced.check().await.unwrap();
            cmd!(data.connect(), "DEL", "fence:lock");
            assert!(matches!(fenced.write("data", "two").await, Err(Error::Fenced(_))));
            first.fence(&data_client).await.unwrap();
            fenced.write("data", "two").await.unwrap();
            first.release().await;
            let second = get(&locks, Options::try_once()).await;
            let newer = second.fence(&data_client).await.unwrap();
            assert!(matches!(fenced.write("data", "late").await, Err(Error::Fenced(_))));
            let mut incr = redis::cmd("INCR");
            incr.arg("count");
            assert_eq!(newer.call(&incr).await.unwrap(), redis::Value::Int(1));
            assert!(matches!(fenced.call(&incr).await, Err(Error::Fenced(_))));
            assert_eq!(cmd!(data.connect(), "GET", "data").text(), "two");
        });
    }

    fn with_lock_runs_its_body_only_while_the_lock_is_held(kind: ServerKind) {
        let servers = three(kind);
        let locks = client(&servers);
        run(async {
            let token = locks.with_lock("lock", Options::try_once(), async |held| held.token()).await.unwrap();
            let held = get(&locks, Options::try_once()).await;
            assert!(held.token() > token);
            let refused = locks.with_lock("lock", Options::try_once(), async |_| panic!("not held")).await;
            assert!(matches!(refused, Err::<(), _>(Error::Held { .. })), "{refused:?}");
            held.release().await;
            let options = Options::wait_up_to(LONG).ttl(ms(1_000)).without_renewal();
            let lost = locks.with_lock("lock", options, async |_| std::future::pending::<()>().await).await;
            assert!(matches!(lost, Err(Error::Lost(Lost::Expired))), "{lost:?}");
        });
    }
}
