//! Configurations that cannot work.

use std::time::{Duration, Instant};

use lockfence_client::{ConfigError, Error, Lockfence, Options};
use lockfence_testkit::{Direction, Proxy, Sentinel, Server, ServerKind, cmd, server_tests, wait_until};

use crate::{LONG, client_of, get, info, is_free, ms, run, three};

server_tests! {
    /// It would have two votes. The client checks this in the background, so the first locks may still be granted,
    /// though only by a majority of different servers.
    fn one_server_with_two_addresses_is_refused(kind: ServerKind) {
        let servers = [Server::start(kind), Server::start(kind)];
        let proxy = Proxy::to(&servers[0]);
        let (one, other) = (servers[0].url(), proxy.url());
        run(async {
            let locks = client_of([one.as_str(), &other, &servers[1].url()]).build().unwrap();
            let until = async |is_refused| {
                let began = Instant::now();
                loop {
                    match locks.try_acquire("lock").await {
                        Err(Error::Config(error @ ConfigError::OneServerTwice { .. })) if is_refused => {
                            return error.to_string();
                        }
                        Ok(held) if !is_refused => return format!("{:?}", held.release().await),
                        Ok(held) => drop(held),
                        Err(_) => {}
                    }
                    assert!(began.elapsed() < LONG);
                }
            };
            let text = until(true).await;
            for address in [&one, &other] {
                assert!(text.contains(address.trim_start_matches("redis://")), "{text}");
            }
            assert!(locks.settled(LONG).await);
            wait_until("the release", LONG, || servers.iter().all(is_free), |free| *free);
            // With the second address unreachable, two different servers are a majority.
            proxy.refuse();
            proxy.cut();
            assert_eq!(until(false).await, "Ended");
        });
        // Without the right to `INFO` the client cannot compare the servers.
        for server in &servers {
            cmd!(server.connect(), "ACL", "SETUSER", "default", "-info").ok();
        }
        proxy.pass();
        run(async { drop(get(&client_of([one.as_str(), &other]).build().unwrap(), Options::try_once()).await) });
    }

    fn a_waiter_is_refused_if_the_second_address_answers_after_it_has_queued(kind: ServerKind) {
        let servers = [Server::start(kind), Server::start(kind)];
        for server in &servers {
            cmd!(server.connect(), "LOCK.ACQUIRE", "lock", "other", 600_000).token();
        }
        let proxy = Proxy::to(&servers[0]);
        proxy.black_hole();
        let urls = [servers[0].url(), servers[1].url(), proxy.url()];
        let locks = client_of(urls.iter().map(String::as_str)).ttl(10 * LONG).node_timeout(LONG).build().unwrap();
        run(async {
            let waiting = tokio::spawn(async move { locks.acquire("lock", Options::wait_forever()).await });
            wait_until("a waiter", LONG, || servers.iter().any(|server| info(server, "waiters") == "1"), |seen| *seen);
            proxy.pass();
            let refused = waiting.await.unwrap();
            assert!(matches!(refused, Err(Error::Config(ConfigError::OneServerTwice { .. }))), "{refused:?}");
        });
    }

    /// Some of these locks are won at the moment in which the request for another one finds this out.
    #[ignore = "long: make test-all"]
    fn no_lock_stays_taken_when_one_server_with_two_addresses_is_refused(kind: ServerKind) {
        let servers = [Server::start(kind), Server::start(kind)];
        let proxy = Proxy::to(&servers[0]);
        let urls = [servers[0].url(), servers[1].url(), proxy.url()];
        let names: Vec<String> = (0..200).map(|name| format!("lock:{name}")).collect();
        let holders = |server: &Server| {
            let mut conn = server.connect();
            let infos = names.iter().map(|name| cmd!(conn, "LOCK.INFO", name));
            infos.filter(|info| !info.is_nil() && info.field("holders").int() > 0).count()
        };
        run(async {
            for delay in [10, 15, 20, 30, 40] {
                proxy.delay(Direction::ToClient, ms(delay));
                let locks = client_of(urls.iter().map(String::as_str)).ttl(10 * LONG).build().unwrap();
                let acquire = async |name: &String| drop(locks.try_acquire(name).await);
                futures_util::future::join_all(names.iter().map(acquire)).await;
                assert!(locks.settled(LONG).await);
                wait_until("the releases", LONG, || servers.each_ref().map(holders), |left| *left == [0, 0]);
            }
        });
    }

    fn a_refused_login_or_database_is_an_error_at_once(kind: ServerKind) {
        let server = Server::builder(kind).password("secret").start();
        for (login, path, cause) in [
            (":secret@", "99", "out of range"),
            ("", "1", "Authentication required"),
            (":wrong@", "", "uthentication failed"),
            (":secret@", "99?protocol=resp3", "out of range"),
            ("", "?protocol=resp3", "NOAUTH"),
            (":wrong@", "?protocol=resp3", "WRONGPASS"),
        ] {
            let url = format!("redis://{login}127.0.0.1:{}/{path}", server.port());
            let locks = client_of([url.as_str()]).build().unwrap();
            run(async {
                for options in [Options::try_once(), Options::wait_forever()] {
                    let refused = locks.acquire("lock", options).await;
                    let Err(Error::RefusedByNodes(nodes)) = &refused else { panic!("{refused:?}") };
                    assert!(nodes[0].cause.contains(cause), "{refused:?}");
                }
            });
        }
    }

    /// A server without the module quotes the lock's name in its error, and redis-rs cannot read an error that is not
    /// UTF-8.
    fn an_unreadable_answer_is_an_error_at_once(kind: ServerKind) {
        let plain = Server::builder(kind).without_module().start();
        let locks = client_of([plain.url().as_str()]).build().unwrap();
        run(async {
            let refused = locks.acquire(b"\xff", Options::wait_forever()).await;
            assert!(matches!(&refused, Err(Error::RefusedByNodes(_))), "{refused:?}");
            assert!(locks.settled(LONG).await);
        });
    }

    fn a_request_that_every_node_refuses_is_an_error_at_once(kind: ServerKind) {
        let servers = three(kind);
        let plain = Server::builder(kind).without_module().start();
        for server in &servers[1..] {
            cmd!(server.connect(), "SET", "data", "value").ok();
            cmd!(server.connect(), "ACL", "SETUSER", "default", "resetkeys", "~data", "~lock").ok();
        }
        let of = |urls: [String; 3]| client_of(urls.iter().map(String::as_str)).build().unwrap();
        let locks = of([servers[0].url(), servers[1].url(), servers[2].url()]);
        let refused_by = async |locks: &Lockfence, name: &str, causes: &[&str]| {
            for options in [Options::try_once(), Options::wait_forever()] {
                let refused = locks.acquire(name, options).await;
                let Err(Error::RefusedByNodes(nodes)) = &refused else { panic!("{name}: {refused:?}") };
                let text = format!("{}", refused.as_ref().unwrap_err());
                assert!(text.starts_with("refused, and trying again does not help: "), "{text}");
                for cause in causes {
                    assert!(nodes.iter().any(|node| node.cause.contains(cause)), "{cause}: {text}");
                }
            }
        };
        run(async {
            refused_by(&locks, "data", &["WRONGTYPE"]).await;
            refused_by(&locks, "other", &["NOPERM"]).await;
            let two_ways = of([servers[0].url(), servers[1].url(), plain.url()]);
            refused_by(&two_ways, "other", &["NOPERM", "unknown command"]).await;
            // If one of three refuses, the others are enough.
            drop(get(&two_ways, Options::try_once()).await);
        });
    }
}

/// The error must not contain the password.
#[test]
fn addresses_that_cannot_work_are_refused() {
    for (url, cause) in [
        ("redis+sentinel://:secret@a,b:1", "/name"),
        ("redis+sentinel://:secret@a,b:1/", "/name"),
        ("redis+sentinel://:secret@a/main/0/x", "/name"),
        ("redis+sentinel://:secret@a/main/one", "database"),
        ("redis+sentinel://a/main?sentinel_password=secret&ssl=true", "rediss+sentinel://"),
        ("redis+cluster://:secret@a,b:1/1", "no database but 0"),
        ("redis+cluster://", "host"),
        ("redis+quorum://:secret@a", "did not parse"),
    ] {
        match Lockfence::builder().node(url).build() {
            Err(refusal @ ConfigError::BadNode { .. }) => {
                let text = format!("{refusal} {refusal:?}");
                assert!(text.contains(cause) && !text.contains("secret"), "{url}: {text}");
            }
            other => panic!("{url}: {other:?}"),
        }
    }
    let secret = Lockfence::builder().node("redis://:secret@a").node("redis+cluster://:secret@b");
    assert!(!format!("{secret:?}").contains("secret"));
}

#[test]
fn configurations_that_cannot_work_are_refused() {
    let one = || Lockfence::builder().node("redis://127.0.0.1:1");
    let three = || one().node("redis://127.0.0.1:2").node("redis://127.0.0.1:3");
    let most = Duration::from_secs(365 * 24 * 3600);
    for (builder, cause) in [
        (Lockfence::builder(), "no node is configured"),
        (one().node("redis://127.0.0.1:1/0"), "given twice"),
        (Lockfence::builder().node("redis+cluster://a,b").node("redis+cluster://B,a"), "given twice"),
        (one().ttl(ms(9)), "the ttl must be from 10ms to 31536000s, not 9ms"),
        (one().ttl(most + ms(1)), "the ttl must be"),
        (one().node_timeout(Duration::ZERO), "the node timeout must be from 1ms to 7.5s, not 0ns"),
        (one().node_timeout(ms(7_501)), "the node timeout must be"),
        (one().fence_timeout(Duration::MAX), "the time for a fenced command must be"),
        (one().name("x".repeat(512)), "the client's name must be at most 479 bytes, not 512"),
        (three().min_replicas(1), "quarantine"),
        (three().fsync(), "quarantine"),
    ] {
        let refused = builder.build().map_err(|error| error.to_string());
        assert!(refused.as_ref().is_err_and(|text| text.contains(cause)), "{cause}: {refused:?}");
    }
    assert!(one().ttl(most).fence_timeout(most).build().is_ok());
    let clusters = ["a", "b", "c"].map(|host| format!("redis+cluster://{host}"));
    assert!(client_of(clusters.iter().map(String::as_str)).build().is_ok());
    let (one, three) = (one().build().unwrap(), three().build().unwrap());
    run(async {
        for (locks, name, options, cause) in [
            (&one, "", Options::try_once(), "a lock needs a name"),
            (&one, "lock", Options::try_once().ttl(ms(9)), "the ttl must be"),
            (&one, "lock", Options::try_once().limit(0), "the limit must be from 1 to 1000000"),
            (&one, "lock", Options::try_once().limit(1_000_001), "the limit must be"),
            (&three, "lock", Options::try_once().limit(2), "cannot enforce a limit"),
        ] {
            let refused = locks.acquire(name, options).await;
            let Err(Error::Config(error)) = &refused else { panic!("{cause}: {refused:?}") };
            assert!(error.to_string().contains(cause), "{cause}: {error}");
        }
        let no_quorum = one.try_acquire("lock").await;
        assert!(matches!(&no_quorum, Err(Error::NoQuorum(nodes)) if nodes.len() == 1), "{no_quorum:?}");
    });
}

#[test]
fn a_server_without_the_module_is_named_as_such() {
    let server = Server::builder(ServerKind::System).without_module().start();
    // An unreadable answer ends its connection, so each request has its own client.
    let locks = || client_of([server.url().as_str()]).build().unwrap();
    // The server quotes 128 bytes of the arguments, which can end within a character.
    for name in [&b"lock"[..], b"\xff", "请".repeat(50).as_bytes()] {
        let errors = run(async { [locks().try_acquire(name).await.err(), locks().info(name).await.err()] });
        for error in errors {
            assert!(error.as_ref().unwrap().to_string().contains("load the lockfence module"), "{error:?}");
        }
    }
}

#[test]
fn a_name_that_holds_other_data_and_the_plain_address_of_a_sentinel_get_a_hint() {
    let server = Server::start(ServerKind::System);
    let sentinel = Sentinel::watch(&server);
    cmd!(server.connect(), "SET", "lock", "text").ok();
    for (server, hint) in [(&server, "choose another name"), (sentinel.server(), "redis+sentinel://")] {
        let locks = client_of([server.url().as_str()]).build().unwrap();
        for error in run(async { [locks.try_acquire("lock").await.err(), locks.info("lock").await.err()] }) {
            assert!(matches!(error, Some(Error::RefusedByNodes(_))), "{error:?}");
            assert_eq!(error.unwrap().to_string().matches(hint).count(), 1, "{hint}");
        }
    }
}
