//! Several locks, transactions, and fences on servers with and without the module.

use lockfence_client::{
    ConfigError, DataServer, Error, Lockfence, Lost, Options, Released, Transaction, blocking,
};
use lockfence_testkit::{Cluster, Proxy, Server, ServerKind, cmd, module, server_tests};
use redis::Value;

use crate::{LONG, client_of, get, ms, run};

fn client(url: &str) -> Lockfence {
    client_of([url]).build().unwrap()
}

async fn transfer(transaction: Transaction) -> Result<Vec<Value>, Error> {
    transaction
        .call(redis::cmd("DECRBY").arg("{x}a").arg(30))
        .call(redis::cmd("INCRBY").arg("{x}b").arg(30))
        .commit()
        .await
}

fn balances(server: &Server) -> [String; 2] {
    ["{x}a", "{x}b"].map(|key| cmd!(server.connect(), "GET", key).text())
}

/// Without PING: the check of an idle connection may send one.
fn requests(proxy: &Proxy, server: &Server) -> i64 {
    let calls = |stats: &String| stats.split(['=', ',']).nth(1).unwrap().parse().unwrap();
    let pings: i64 = server.info("commandstats").get("cmdstat_ping").map_or(0, calls);
    proxy.stats().requests.cast_signed() - pings
}

server_tests! {
    fn a_transfer_runs_whole_or_not_at_all(kind: ServerKind) {
        let server = Server::start(kind);
        let locks = client(&server.url());
        run(async {
            let both = locks.acquire_all(["b", "a", "b"], Options::try_once()).await.unwrap();
            assert_eq!(both.locks().iter().map(|held| held.name()).collect::<Vec<_>>(), [b"a", b"b"]);
            assert_eq!(transfer(both.transaction()).await.unwrap(), [Value::Int(-30), Value::Int(30)]);
            cmd!(server.connect(), "SCRIPT", "FLUSH").ok();
            transfer(both.transaction()).await.unwrap();
            cmd!(server.connect(), "LOCK.BREAK", "b").int();
            assert!(matches!(transfer(both.transaction()).await, Err(Error::Fenced(_) | Error::Lost(_))));
            assert!(matches!(both.lost().await, Lost::Broken(_)) && !both.is_held());
            assert!(matches!(transfer(both.transaction()).await, Err(Error::Lost(_))));
            assert_eq!(balances(&server), ["-60", "60"]);

            cmd!(server.connect(), "SET", "{x}b", "text").ok();
            assert!(matches!(transfer(both.locks()[0].transaction()).await, Err(Error::Incomplete(_))));
            assert_eq!(both.release().await, Released::NotHeld);
        });
    }

    fn a_write_takes_one_key_and_one_value_and_can_expire(kind: ServerKind) {
        let (server, plain) = (Server::start(kind), Server::builder(kind).without_module().start());
        run(async {
            let held = client(&server.url()).try_acquire("a").await.unwrap();
            let by_script = held.fence(&client(&plain.url())).await.unwrap();
            for (fenced, data) in [(held.fence_here().unwrap(), &server), (by_script, &plain)] {
                fenced.write_with_expiry("k", b"old", ms(600_000)).await.unwrap();
                for refused in [
                    fenced.write("k", vec!["new", "nx"]).await,
                    fenced.write(("k", "new"), "nx").await,
                    fenced.write(("k", "new"), None::<&str>).await,
                    fenced.write_with_expiry("k", ("new", "nx"), ms(600_000)).await,
                    fenced.write_with_expiry("k", "new", ms(0)).await,
                ] {
                    assert!(matches!(refused, Err(Error::Refused(_))), "{refused:?}");
                }
                assert_eq!(cmd!(data.connect(), "GET", "k").text(), "old");
                assert!((1..=600_000).contains(&cmd!(data.connect(), "PTTL", "k").int()));
                fenced.write("k", "new").await.unwrap();
                assert_eq!(cmd!(data.connect(), "PTTL", "k").int(), -1);
            }
        });
    }

    fn several_locks_are_taken_all_or_none_and_in_one_order(kind: ServerKind) {
        let server = Server::start(kind);
        let locks = client(&server.url());
        run(async {
            let other = locks.try_acquire("b").await.unwrap();
            let refused = locks.acquire_all(["a", "b"], Options::wait_up_to(ms(300)).hold_at_least(LONG)).await;
            assert!(matches!(refused, Err(Error::TimedOut { .. })), "{refused:?}");
            assert_eq!(locks.info("a").await.unwrap(), None);
            assert!(matches!(locks.acquire_all([""; 0], Options::try_once()).await, Err(Error::Config(_))));
            drop(other);
            let work = |names: [&'static str; 2]| {
                let locks = client(&server.url());
                tokio::spawn(async move {
                    for _ in 0..20 {
                        let both = locks.acquire_all(names, Options::wait_forever()).await.unwrap();
                        transfer(both.transaction()).await.unwrap();
                    }
                })
            };
            tokio::try_join!(work(["a", "b"]), work(["b", "a"])).unwrap();
            assert_eq!(balances(&server), ["-1200", "1200"]);
        });
    }

    fn a_key_in_another_slot_is_refused_before_any_write(kind: ServerKind) {
        let cluster = Cluster::start(kind);
        let locks = client(&cluster.node(0).url());
        run(async {
            let both = locks.acquire_all(["{x}1", "{x}2"], Options::try_once()).await.unwrap();
            transfer(both.transaction()).await.unwrap();
            let apart = locks.acquire_all(["{x}3", "{y}4"], Options::try_once()).await.unwrap();
            let stray = both.transaction().call(redis::cmd("DEL").arg("{x}a")).call(redis::cmd("DEL").arg("{y}c"));
            for refused in [stray.commit().await, transfer(apart.transaction()).await] {
                assert!(matches!(&refused, Err(Error::Refused(why)) if why.contains("CROSSSLOT")), "{refused:?}");
            }
            assert_eq!(balances(cluster.owner("x")), ["-30", "30"]);
        });
    }

    fn fences_work_alike_with_and_without_the_module(kind: ServerKind) {
        let server = Server::start(kind);
        let locks = client(&server.url());
        for of_data in [Server::start(kind), Server::builder(kind).without_module().start()] {
            let proxy = Proxy::to(&of_data);
            let data = DataServer::from(&redis::Client::open(proxy.url()).unwrap());
            run(async {
                let binary = locks.try_acquire(b"\xff").await.unwrap();
                binary.fence(&data).await.unwrap().write("text", "'); --\r\n").await.unwrap();
                binary.release().await;
                let first = get(&locks, Options::try_once()).await;
                let old = first.fence(&data).await.unwrap();
                assert_eq!(old.call(redis::cmd("STRLEN").arg("text")).await.unwrap(), Value::Int(8));
                assert_eq!(old.call(redis::cmd("GET").arg("none")).await.unwrap(), Value::Nil);
                assert_eq!(cmd!(of_data.connect(), "PTTL", "fence:lock").int(), -1);
                let no_time = first.fence(data.clone().fence_expiry(ms(0))).await;
                assert!(matches!(no_time, Err(Error::Config(ConfigError::BadTime { .. }))));
                first.release().await;

                let both = locks.acquire_all(["lock", "other"], Options::try_once()).await.unwrap();
                let new = both.fence(data.fence_expiry(10 * LONG)).await.unwrap();
                let before = requests(&proxy, &of_data);
                transfer(new.transaction()).await.unwrap();
                assert_eq!(requests(&proxy, &of_data), before + 1);
                assert!(cmd!(of_data.connect(), "PTTL", "fence:lock").int() > 0);
                cmd!(of_data.connect(), "DEL", "fence:other").int();
                for stale in [old, new] {
                    for result in [stale.write("{x}a", 0).await, stale.check().await, transfer(stale.transaction()).await.map(drop)] {
                        assert!(matches!(result, Err(Error::Fenced(_))), "{result:?}");
                    }
                }
                assert_eq!(balances(&of_data), ["-30", "30"]);
                both.release().await;
            });
        }
    }

    fn a_fence_stays_safe_when_its_server_gets_the_module(kind: ServerKind) {
        let server = Server::start(kind);
        let of_data = Server::builder(kind).without_module().arg("enable-module-command", "yes").start();
        let (locks, data) = (client(&server.url()), redis::Client::open(of_data.url()).unwrap());
        run(async {
            let old = get(&locks, Options::try_once()).await.fence(&data).await.unwrap();
            cmd!(of_data.connect(), "MODULE", "LOAD", module().to_str().unwrap()).ok();
            let new = get(&locks, Options::wait_forever()).await.fence(&data).await.unwrap();
            assert!(matches!(old.write("data", "late").await, Err(Error::Fenced(_))));
            new.write("data", "new").await.unwrap();
        });
    }

    fn the_blocking_client_has_groups_and_transactions(kind: ServerKind) {
        let server = Server::start(kind);
        let locks = blocking::Lockfence::new(client_of([server.url().as_str()])).unwrap();
        let both = locks.acquire_all(["a", "b"], Options::try_once()).unwrap();
        let held = locks.resume(&locks.try_acquire("c").unwrap().detach().unwrap()).unwrap();
        both.extend().and(held.extend()).unwrap();
        let transactions = [both.transaction(), both.fence(&locks).unwrap().transaction(), held.transaction()];
        for (transaction, count) in transactions.into_iter().zip(1..) {
            assert_eq!(transaction.call(redis::cmd("INCR").arg("n")).commit().unwrap(), [Value::Int(count)]);
        }
        assert_eq!(locks.info("c").unwrap().unwrap().token, held.token());
        assert_eq!(both.release(), Released::Ended);
    }
}

#[test]
fn a_call_has_the_same_reply_through_the_script_and_counters_stay_exact() {
    const LARGE: i64 = (1 << 53) + 1;
    let server = Server::start(ServerKind::System);
    cmd!(server.connect(), "HSET", "hash", "field", "value").int();
    cmd!(server.connect(), "ZADD", "set", "1.5", "member").int();
    cmd!(server.connect(), "SET", "count", LARGE).ok();
    let add = redis::cmd("incrby").arg("count").arg(0).take();
    let reads =
        [redis::cmd("HGETALL").arg("hash").take(), redis::cmd("ZSCORE").arg("set").arg("member").take()];
    for protocol in ["resp2", "resp3"] {
        let locks = client(&format!("{}?protocol={protocol}", server.url()));
        run(async {
            let group = locks.acquire_all(["a", "b"], Options::try_once()).await.unwrap();
            let (direct, scripted) =
                (group.locks()[0].fence_here().unwrap(), group.fence(&locks).await.unwrap());
            for command in reads.iter().chain([&add]) {
                assert_eq!(
                    scripted.call(command).await.unwrap(),
                    direct.call(command).await.unwrap(),
                    "{protocol}"
                );
            }
            assert_eq!(group.transaction().call(&add).commit().await.unwrap(), [Value::Int(LARGE)]);
            group.release().await;
        });
    }
}
