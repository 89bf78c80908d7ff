//! Waits and releases while a server is unavailable.

use lockfence_client::{Error, Options, Released};
use lockfence_testkit::{Direction, Proxy, Server, ServerKind, cmd, server_tests, wait_until};

use crate::{LONG, client_of, get, is_free, ms, run};

server_tests! {
    fn a_release_is_retried_until_the_server_is_back(kind: ServerKind) {
        let server = Server::start(kind);
        let proxy = Proxy::to(&server);
        let locks = client_of([proxy.url().as_str()]).ttl(10 * LONG).build().unwrap();
        run(async {
            let held = get(&locks, Options::try_once()).await;
            proxy.refuse();
            proxy.cut();
            assert_eq!(held.release().await, Released::Unconfirmed);
            assert!(locks.settled(LONG).await, "a program can end during the outage");
            proxy.pass();
            wait_until("the release", LONG, || is_free(&server), |free| *free);
        });
    }

    fn a_wait_shorter_than_a_round_trip_does_not_blame_the_server(kind: ServerKind) {
        let server = Server::start(kind);
        let proxy = Proxy::to(&server);
        proxy.delay(Direction::ToClient, ms(50));
        let locks = client_of([proxy.url().as_str()]).build().unwrap();
        run(async {
            let _held = get(&locks, Options::wait_up_to(ms(10))).await;
            let late = locks.acquire("lock", Options::wait_up_to(ms(10))).await;
            assert!(matches!(late, Err(Error::TimedOut { by: Some(_), .. })), "{late:?}");
        });
    }

    fn a_wait_that_ends_during_a_quarantine_says_so(kind: ServerKind) {
        let server = Server::builder(kind).arg("lockfence.quarantine-ms", 600_000).start();
        let locks = client_of([server.url().as_str()]).build().unwrap();
        let late = run(locks.acquire("lock", Options::wait_up_to(ms(3_000))));
        assert!(matches!(&late, Err(Error::NoQuorum(nodes)) if nodes[0].cause.contains("QUARANTINE")), "{late:?}");
    }

    fn a_wait_outlasts_a_server_that_has_too_many_clients(kind: ServerKind) {
        for (login, database) in [("", 0), ("", 1), ("default:any@", 0)] {
            let server = Server::start(kind);
            let mut control = server.connect();
            cmd!(control, "CONFIG", "SET", "maxclients", 1).ok();
            let url = format!("redis://{login}127.0.0.1:{}/{database}", server.port());
            let locks = client_of([url.as_str()]).build().unwrap();
            run(async {
                let waiting = tokio::spawn(async move { get(&locks, Options::wait_forever()).await });
                let stats = || cmd!(control, "INFO", "stats").text();
                wait_until("a rejected connection", LONG, stats, |stats| !stats.contains("rejected_connections:0"));
                cmd!(control, "CONFIG", "SET", "maxclients", 100).ok();
                assert!(waiting.await.unwrap().is_held());
            });
        }
    }

    fn a_wait_outlasts_a_connection_that_breaks_while_replicas_acknowledge(kind: ServerKind) {
        let (server, replica) = (Server::start(kind), Server::start(kind));
        replica.replicate_from(&server);
        replica.wait_in_sync(&server);
        let locks = client_of([server.url().as_str()]).ttl(LONG).min_replicas(1).build().unwrap();
        run(async {
            replica.pause();
            let waiting = tokio::spawn(async move { get(&locks, Options::wait_forever()).await });
            server.wait_blocked_clients(1);
            cmd!(server.connect(), "CLIENT", "KILL", "TYPE", "normal", "SKIPME", "yes").int();
            replica.resume();
            assert!(waiting.await.unwrap().is_held());
        });
    }
}
