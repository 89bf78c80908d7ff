//! Servers that take no new connection, and connections that nobody waits for.

use lockfence_client::{Options, Released};
use lockfence_testkit::{Conn, Direction, Proxy, Server, ServerKind, cmd, wait_until};

use crate::{LONG, client, client_of, get, ms, run, three};

/// Waits until the server has `open` connections besides the returned one, and lets it take only `more`.
fn limit(server: &Server, open: usize, more: usize) -> Conn {
    let mut control = server.connect();
    let others = || cmd!(control, "CLIENT", "LIST").text().lines().count() - 1;
    wait_until("the connections", LONG, others, |others| *others == open);
    cmd!(control, "CONFIG", "SET", "maxclients", 1 + open + more).ok();
    control
}

fn waits_at_maxclients(servers: &[Server]) {
    let locks = client(servers);
    run(async {
        let _connected = locks.try_acquire("other").await.unwrap();
        let mut controls: Vec<Conn> = servers.iter().map(|server| limit(server, 1, 0)).collect();
        drop(locks.acquire("free", Options::wait_forever()).await.unwrap());
        for control in &mut controls {
            cmd!(control, "LOCK.ACQUIRE", "lock", "other", 300).token();
        }
        assert_eq!(get(&locks, Options::wait_forever()).await.release().await, Released::Ended);
    });
}

#[test]
fn a_wait_at_maxclients_uses_the_connection_that_a_try_would() {
    waits_at_maxclients(&[Server::start(ServerKind::System)]);
    waits_at_maxclients(&three(ServerKind::System));
}

#[test]
fn a_wait_that_gets_the_last_connection_can_release_its_lock() {
    let servers = [Server::start(ServerKind::System)];
    let (_control, locks) = (limit(&servers[0], 0, 1), client(&servers));
    let released = run(async { get(&locks, Options::wait_forever()).await.release().await });
    assert_eq!(released, Released::Ended);
}

#[test]
fn a_connection_that_is_turned_away_names_the_causes() {
    let server = Server::start(ServerKind::System);
    let _control = limit(&server, 0, 0);
    for (login, rest) in [("", ""), ("", "/1"), ("", "?protocol=3"), ("default:any@", "")] {
        let url = format!("redis://{login}127.0.0.1:{}{rest}", server.port());
        let error = run(client_of([url.as_str()]).build().unwrap().try_acquire("lock")).unwrap_err();
        assert!(error.to_string().contains("maxclients and protected-mode"), "{url}: {error}");
    }
}

#[test]
fn a_write_does_not_get_the_failure_of_a_cancelled_one() {
    let server = Server::start(ServerKind::System);
    let proxy = Proxy::to(&server);
    let locks = client_of([proxy.url().as_str()]).ttl(10 * LONG).fence_timeout(LONG).build().unwrap();
    // With one thread, the tasks of the connection run while this one sleeps, however busy the machine is.
    tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap().block_on(async {
        let held = get(&locks, Options::try_once()).await;
        let fenced = held.fence_here().unwrap();
        proxy.hold(Direction::ToClient);
        let is_connecting = async {
            while cmd!(server.connect(), "CLIENT", "LIST").text().lines().count() < 3 || proxy.held() == 0 {
                tokio::time::sleep(ms(10)).await;
            }
        };
        tokio::select! {
            written = fenced.write("data", 1) => panic!("{written:?}"),
            () = is_connecting => {}
        }
        proxy.cut();
        proxy.pass();
        for _ in 0..10 {
            tokio::time::sleep(ms(10)).await;
        }
        fenced.write("data", 2).await.unwrap();
    });
}
