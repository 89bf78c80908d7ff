//! Replies that never arrive, and the reuse of connections.

use std::time::Instant;

use lockfence_client::{Error, Options, Released};
use lockfence_testkit::{Direction, Proxy, Server, ServerKind, cmd, server_tests, wait_until};

use crate::{LONG, client_of, get, info, is_free, ms, run};

/// Has the server close all other connections, and waits until the clients have closed them too.
fn close_all(server: &Server) {
    let mut conn = server.connect();
    let ours = format!("id={} ", cmd!(conn, "CLIENT", "ID").int());
    let list = cmd!(conn, "CLIENT", "LIST").text();
    let port = |line: &str| line.split_once(" addr=127.0.0.1:")?.1.split(' ').next()?.parse().ok();
    let ports: Vec<u16> = list.lines().filter(|line| !line.starts_with(&ours)).filter_map(port).collect();
    assert!(!ports.is_empty(), "{list}");
    cmd!(conn, "CLIENT", "KILL", "TYPE", "normal", "SKIPME", "yes").int();
    wait_until("the clients to close them", LONG, || still_open(&ports, server), Vec::is_empty);
    // The client checks only connections that have been idle for 10 ms.
    std::thread::sleep(ms(20));
}

/// The local ports among `ports` whose connection to `server` the client has not closed.
fn still_open(ports: &[u16], server: &Server) -> Vec<u16> {
    const ESTABLISHED_OR_CLOSE_WAIT: [&str; 2] = ["01", "08"];
    let table = std::fs::read_to_string("/proc/net/tcp").unwrap();
    let open = table.lines().filter_map(|line| {
        let words: Vec<&str> = line.split_whitespace().collect();
        let port = |column: usize| u16::from_str_radix(words.get(column)?.rsplit_once(':')?.1, 16).ok();
        let (local, remote) = (port(1)?, port(2)?);
        let is_open = ESTABLISHED_OR_CLOSE_WAIT.contains(words.get(3)?);
        (is_open && ports.contains(&local) && remote == server.port()).then_some(local)
    });
    open.collect()
}

server_tests! {
    fn an_acquire_without_a_reply_is_indeterminate_and_released(kind: ServerKind) {
        let server = Server::start(kind);
        let proxy = Proxy::to(&server);
        let url = proxy.url();
        let locks = client_of([url.as_str()]).ttl(ms(60_000)).build().unwrap();
        run(async {
            get(&locks, Options::try_once()).await.release().await;
            proxy.hold(Direction::ToClient);
            let result = locks.try_acquire("lock").await;
            assert!(matches!(&result, Err(Error::Indeterminate(_))), "{result:?}");
            // The count of grants, since the lock may already be released.
            assert!(info(&server, "grants").contains('2'), "it was granted");
            proxy.cut();
            proxy.pass();
            wait_until("the release", LONG, || is_free(&server), |free| *free);
            // Without a connection nothing was sent, so the outcome is known.
            proxy.refuse();
            proxy.cut();
            let mut result = locks.try_acquire("lock").await;
            if matches!(result, Err(Error::Indeterminate(_))) {
                result = locks.try_acquire("lock").await; // the first try used the connection that was cut
            }
            assert!(matches!(&result, Err(Error::NoQuorum(_))), "{result:?}");
        });
    }

    fn a_wait_reuses_the_connection_of_the_last_one_unless_that_was_dropped(kind: ServerKind) {
        let server = Server::start(kind);
        let proxy = Proxy::to(&server);
        let url = proxy.url();
        let locks = client_of([url.as_str()]).build().unwrap();
        let wait = || {
            let locks = locks.clone();
            let waiting = tokio::spawn(async move { get(&locks, Options::wait_up_to(2 * LONG)).await });
            wait_until("a waiter", LONG, || info(&server, "waiters"), |seen| seen.contains('1'));
            waiting
        };
        run(async {
            let mut held = get(&locks, Options::try_once()).await;
            for _ in 0..4 {
                let waiting = wait();
                assert_eq!(held.release().await, Released::Ended);
                held = waiting.await.unwrap();
            }
            assert_eq!(proxy.stats().connections, 2, "one for requests, one for waits");
            wait().abort();
            wait_until("no waiter", LONG, || info(&server, "waiters"), |seen| seen.contains('0'));
            let waiting = wait();
            assert_eq!(held.release().await, Released::Ended);
            held = waiting.await.unwrap();
            assert_eq!(proxy.stats().connections, 3);
            proxy.cut();
            let waiting = wait();
            // It is unconfirmed, and is repeated, if the client has not yet seen the end of the other connection.
            assert_ne!(held.release().await, Released::NotHeld);
            drop(waiting.await.unwrap());
            assert!(locks.settled(LONG).await && is_free(&server));
        });
    }

    /// Servers close idle connections. That must not make the next request's outcome unknown.
    fn a_connection_closed_by_the_server_is_replaced_before_the_next_request(kind: ServerKind) {
        let server = Server::start(kind);
        let url = server.url();
        let locks = client_of([url.as_str()]).build().unwrap();
        let data = redis::Client::open(url.as_str()).unwrap();
        run(async {
            let held = get(&locks, Options::try_once()).await;
            let fenced = held.fence(&data).await.unwrap();
            for round in 0..3 {
                close_all(&server);
                fenced.write("key", round).await.unwrap();
            }
            close_all(&server);
            assert_eq!(held.release().await, Released::Ended);
            for round in 0..3 {
                close_all(&server);
                let held = get(&locks, Options::try_once()).await;
                assert_eq!(held.release().await, Released::Ended, "{round}");
            }
        });
    }

    fn a_fenced_command_times_out_and_the_next_one_reconnects(kind: ServerKind) {
        let (server, data) = (Server::start(kind), Server::start(kind));
        let url = server.url();
        let locks = client_of([url.as_str()]).fence_timeout(ms(300)).build().unwrap();
        let proxy = Proxy::to(&data);
        let to_data = redis::Client::open(proxy.url()).unwrap();
        run(async {
            let held = get(&locks, Options::try_once()).await;
            proxy.black_hole();
            let began = Instant::now();
            let refused = held.fence(&to_data).await;
            assert!(matches!(&refused, Err(Error::Refused(why)) if why.contains("no connection")), "{refused:?}");
            proxy.pass();
            let fenced = loop {
                match held.fence(&to_data).await {
                    Ok(fenced) => break fenced,
                    Err(error) => assert!(began.elapsed() < LONG, "{error:?}"), // a busy machine
                }
            };
            data.pause();
            let unknown = fenced.write("key", "value").await;
            data.resume();
            assert!(matches!(unknown, Err(Error::Indeterminate(_))), "{unknown:?}");
            while let Err(error) = fenced.write("key", "again").await {
                assert!(began.elapsed() < LONG, "{error:?}");
            }
            assert_eq!(cmd!(data.connect(), "GET", "key").text(), "again");
        });
    }
}
