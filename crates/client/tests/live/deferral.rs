//! Many requests share one round trip to the replicas.

use std::time::{Duration, Instant};

use futures_util::FutureExt as _;
use futures_util::future::join_all;
use lockfence_client::{Error, Fenced, Held, Lockfence, Options, blocking};
use lockfence_testkit::{
    Cluster, Direction, Proxy, Sentinel, Server, ServerKind, cmd, key_slot, server_tests, wait_until,
};
use redis::Value;

use crate::places::count;
use crate::replica_wait::{field, patient, replicated, wait_for_state, with_distant_replica};
use crate::{LONG, client_of, get, ms, patient_client, run, until};

const MANY: usize = 300;

/// How many round trips to the replicas the primaries' clients have waited for, at most.
fn replies_held<'s>(primaries: impl IntoIterator<Item = &'s Server>) -> usize {
    primaries.into_iter().map(|primary| field(primary, "replies_held_total").parse::<usize>().unwrap()).sum()
}

/// Asserts that the `MANY` requests of `work` share their round trips to the replicas.
async fn sharing<T>(primaries: &[&Server], what: &str, work: impl Future<Output = T>) -> T {
    let before = replies_held(primaries.iter().copied());
    let result = work.await;
    let held = replies_held(primaries.iter().copied()) - before;
    assert!((1..MANY * primaries.len() / 2).contains(&held), "{what}: {held} replies were held");
    result
}

async fn acquire(locks: &Lockfence, count: usize) -> Vec<Held> {
    let held = join_all((0..count).map(|n| locks.try_acquire(format!("lock:{{{n}}}")))).await;
    held.into_iter().map(Result::unwrap).collect()
}

async fn extend(held: &[Held]) {
    join_all(held.iter().map(Held::extend)).await.into_iter().for_each(Result::unwrap);
}

async fn increment(fenced: &Fenced, key: &str, times: usize) -> Vec<Result<Value, Error>> {
    let incr = redis::cmd("INCR").arg(key).take();
    join_all((0..times).map(|_| fenced.call(&incr))).await
}

/// Asserts that each of the increments has its own reply.
#[track_caller]
fn assert_counted(replies: Vec<Result<Value, Error>>, from: i64) {
    let number = |reply: Result<Value, Error>| redis::from_redis_value::<i64>(reply.unwrap()).unwrap();
    let mut numbers: Vec<i64> = replies.into_iter().map(number).collect();
    numbers.sort_unstable();
    assert_eq!(numbers, (from..).take(numbers.len()).collect::<Vec<_>>());
}

/// Many requests of each kind, beginning on new connections.
async fn all_kinds_share(locks: &Lockfence, primary: &Server) {
    let primaries = [primary];
    let held = sharing(&primaries, "grants", acquire(locks, MANY)).await;
    sharing(&primaries, "renewals", extend(&held)).await;
    let here = held[0].fence_here().unwrap();
    assert_counted(sharing(&primaries, "calls", increment(&here, "count", MANY)).await, 1);
    let fences = sharing(&primaries, "fences", join_all(held.iter().map(|held| held.fence(locks)))).await;
    let fences: Vec<Fenced> = fences.into_iter().map(Result::unwrap).collect();
    let writes = join_all(fences.iter().map(|fenced| fenced.write("data", 1)));
    sharing(&primaries, "writes", writes).await.into_iter().for_each(Result::unwrap);
    let checks = join_all(fences.iter().map(Fenced::check));
    sharing(&primaries, "checks", checks).await.into_iter().for_each(Result::unwrap);
    let commit = async |held: &Held| {
        let replies = held.transaction().call(redis::cmd("INCR").arg("other")).commit().await?;
        Ok(<[Value; 1]>::try_from(replies).map(|[reply]| reply).unwrap())
    };
    assert_counted(sharing(&primaries, "transactions", join_all(held.iter().map(commit))).await, 1);
}

#[track_caller]
fn assert_no_error_replies(server: &Server) {
    for (command, stats) in server.info("commandstats") {
        if command.starts_with("cmdstat_lock.") || command.starts_with("cmdstat_fence.") {
            assert!(stats.contains("rejected_calls=0,failed_calls=0"), "{command}: {stats}");
        }
    }
}

server_tests! {
    fn many_requests_of_each_kind_share_their_confirmations(kind: ServerKind) {
        let (primary, replica) = replicated(kind);
        for protocol in ["resp2", "resp3"] {
            cmd!(primary.connect(), "FLUSHALL").ok();
            let url = format!("{}?protocol={protocol}", primary.url());
            let locks = client_of([url.as_str()]).ttl(10 * LONG).node_timeout(LONG).build().unwrap();
            run(async {
                all_kinds_share(&locks, &primary).await;
                assert_eq!(cmd!(replica.connect(), "GET", "other").text(), MANY.to_string());
                assert!(locks.settled(LONG).await);
            });
        }
        assert_no_error_replies(&primary);
    }

    fn refusals_and_errors_of_deferred_requests_stay_what_they_are(kind: ServerKind) {
        let (primary, _replica) = replicated(kind);
        let (locks, other) = (patient(&primary), patient(&primary));
        run(async {
            let held = acquire(&locks, 30).await;
            for refused in join_all(held.iter().map(|held| other.try_acquire(held.name()))).await {
                assert!(matches!(refused, Err(Error::Held { by: Some(_), .. })), "{refused:?}");
            }
            let fenced = held[0].fence_here().unwrap();
            fenced.write("text", "no number").await.unwrap();
            for refused in increment(&fenced, "text", 30).await {
                assert!(matches!(&refused, Err(Error::Refused(why)) if why.contains("not an integer")), "{refused:?}");
            }
            let pair = redis::cmd("MGET").arg("none").arg("text").take();
            for reply in join_all((0..30).map(|_| fenced.call(&pair))).await {
                assert_eq!(reply.unwrap(), Value::Array(vec![Value::Nil, Value::BulkString(b"no number".into())]));
            }
            for held in &held {
                cmd!(primary.connect(), "LOCK.BREAK", held.name()).int();
            }
            for fenced in increment(&fenced, "count", 30).await {
                assert!(matches!(fenced, Err(Error::Fenced(_))), "{fenced:?}");
            }
            for lost in join_all(held.iter().map(Held::extend)).await {
                assert!(matches!(lost, Err(Error::Lost(_))), "{lost:?}");
            }
        });
    }
}

/// Deferred writes run at the primary although the replica hears nothing, until the pause begins.
#[test]
fn no_result_reaches_its_caller_unless_the_replica_has_it() {
    let (primary, link, _replica) = with_distant_replica(Duration::ZERO);
    let locks = patient(&primary);
    run(async {
        let held = acquire(&locks, 20).await;
        let fenced = held[0].fence_here().unwrap();
        assert_counted(increment(&fenced, "count", 20).await, 1);
        // These stay open, so the writes are among many.
        let crowd = held.iter().take(8).map(Held::extend);
        link.hold(Direction::ToClient);
        let grants = join_all((0..20).map(|n| locks.try_acquire(format!("new:{n}"))));
        let (renewals, grants, writes) = tokio::join!(join_all(crowd), grants, async {
            primary.wait_blocked_clients(1);
            increment(&fenced, "count", 20).await
        });
        assert!(renewals.iter().all(Result::is_err) && grants.iter().all(Result::is_err));
        let is_in_doubt = |write: &&Result<Value, Error>| matches!(write, Err(Error::Indeterminate(_)));
        let ran = cmd!(primary.connect(), "GET", "count").text().parse::<usize>().unwrap() - 20;
        assert!(
            writes.iter().all(Result::is_err) && writes.iter().filter(is_in_doubt).count() >= ran,
            "{writes:?}"
        );
        link.pass();
        wait_for_state(&primary, "ok");
        for n in 0..20 {
            drop(locks.acquire(format!("new:{n}"), Options::wait_up_to(LONG / 2)).await.unwrap());
        }
    });
}

#[test]
fn callers_that_cancel_strand_no_other_write() {
    let (primary, _link, _replica) = with_distant_replica(ms(20));
    let locks = client_of([primary.url().as_str()]).ttl(LONG).build().unwrap();
    run(async {
        let held = get(&locks, Options::try_once()).await;
        let fenced = held.fence_here().unwrap();
        let write = async |n: u64| {
            let patience = if n.is_multiple_of(2) { ms(n * 2) } else { LONG };
            tokio::time::timeout(patience, fenced.write("data", n)).await
        };
        for written in join_all((0..200).map(write)).await.into_iter().skip(1).step_by(2) {
            written.unwrap().unwrap();
        }
    });
}

/// As in a web server. Its requests move between the connections for locks and for data, so each of those is often idle.
#[test]
fn requests_with_a_lock_and_a_write_each_share_their_confirmations() {
    let (primary, _link, _replica) = with_distant_replica(ms(2));
    let locks = patient(&primary);
    let serve = async |n: usize| {
        for _ in 0..3 {
            let held = locks.try_acquire(format!("lock:{n}")).await.unwrap();
            held.fence_here().unwrap().write("data", n).await.unwrap();
            held.release().await;
        }
    };
    run(sharing(&[&primary], "grants and writes", join_all((0..MANY / 3).map(serve))));
}

/// The first one is held, and the later ones are deferred.
#[test]
fn writes_on_an_open_connection_keep_the_order_of_their_first_poll() {
    let (primary, _replica) = replicated(ServerKind::System);
    run(async {
        let held = get(&patient(&primary), Options::try_once()).await;
        let fenced = held.fence_here().unwrap();
        fenced.check().await.unwrap();
        for (reply, number) in increment(&fenced, "count", 3_000).await.into_iter().zip(1..) {
            assert_eq!(reply.unwrap(), Value::Int(number));
        }
    });
}

#[test]
fn a_request_that_is_alone_is_not_deferred() {
    let (primary, _replica) = replicated(ServerKind::System);
    let locks = patient(&primary);
    run(async {
        let held = get(&locks, Options::try_once()).await;
        for first in 1..=7 {
            assert_counted(increment(&held.fence_here().unwrap(), "count", 1).await, first);
        }
    });
    assert_eq!(replies_held([&primary]), 8);
}

#[test]
fn a_setting_that_is_turned_off_ends_the_confirmations() {
    let (primary, _replica) = replicated(ServerKind::System);
    let locks = patient(&primary);
    run(async {
        let held = acquire(&locks, 30).await;
        let fenced = held[0].fence_here().unwrap();
        assert_counted(increment(&fenced, "count", 30).await, 1);
        primary.config_set("lockfence.replica-wait-ms", "0");
        extend(&held).await;
        assert_counted(increment(&fenced, "count", 30).await, 31);
    });
    assert_no_error_replies(&primary);
}

#[test]
fn renewals_with_min_replicas_share_their_confirmations() {
    let (primary, _link, _replica) = with_distant_replica(ms(20));
    let locks = client_of([primary.url().as_str()]).ttl(LONG).min_replicas(1).build().unwrap();
    run(async {
        let held = acquire(&locks, MANY).await;
        sharing(&[&primary], "renewals", extend(&held)).await;
    });
}

#[test]
fn a_fence_on_a_client_of_the_locks_own_server_shares_confirmations() {
    let (primary, _replica) = replicated(ServerKind::System);
    run(async {
        let held = get(&patient(&primary), Options::try_once()).await;
        let fenced = held.fence(&redis::Client::open(primary.url()).unwrap()).await.unwrap();
        assert_counted(sharing(&[&primary], "calls", increment(&fenced, "count", MANY)).await, 1);
    });
}

#[test]
fn a_user_who_may_check_only_locks_has_its_writes_through_a_fence_confirmed() {
    let (primary, _replica) = replicated(ServerKind::System);
    cmd!(primary.connect(), "ACL", "SETUSER", "default", "-fence.check", "(+fence.check ~lock)").ok();
    let locks = patient(&primary);
    run(async {
        let held = get(&locks, Options::try_once()).await;
        let fenced = held.fence(&locks).await.unwrap();
        for from in [1, 31] {
            assert_counted(increment(&fenced, "count", 30).await, from);
        }
    });
}

#[test]
fn a_user_who_may_not_check_fences_has_its_writes_confirmed_on_a_server_with_only_fences() {
    let (server, (data, _replica)) = (Server::start(ServerKind::System), replicated(ServerKind::System));
    cmd!(data.connect(), "ACL", "SETUSER", "default", "-fence.check").ok();
    run(async {
        let held = get(&patient(&server), Options::try_once()).await;
        let fenced = held.fence(&redis::Client::open(data.url()).unwrap()).await.unwrap();
        assert_counted(increment(&fenced, "count", 30).await, 1);
    });
    assert_no_error_replies(&data);
}

#[test]
fn a_user_who_may_not_check_needs_no_confirmation_while_the_setting_is_off() {
    let server = Server::start(ServerKind::System);
    cmd!(server.connect(), "ACL", "SETUSER", "default", "-fence.check").ok();
    run(async {
        let held = acquire(&patient(&server), 30).await;
        extend(&held).await;
        assert_counted(increment(&held[0].fence_here().unwrap(), "count", 30).await, 1);
    });
}

#[test]
fn a_cold_burst_is_sent_without_waiting_for_a_reply() {
    let server = Server::start(ServerKind::System);
    let proxy = Proxy::to(&server);
    let locks = patient_client(&proxy.url());
    run(async {
        // This opens the connection, and tells nothing about the setting.
        locks.info("lock").await.unwrap();
        proxy.hold(Direction::ToClient);
        let pass = async {
            until(|| count(&server, "lock.acquire", "calls") == 50).await;
            proxy.pass();
        };
        tokio::join!(acquire(&locks, 50), pass);
    });
}

#[test]
fn the_threads_of_a_blocking_client_share_their_confirmations() {
    const THREADS: usize = 60;
    let (primary, _link, _replica) = with_distant_replica(ms(20));
    let locks = blocking::Lockfence::new(client_of([primary.url().as_str()]).ttl(LONG)).unwrap();
    let held = locks.try_acquire("lock").unwrap();
    let fenced = held.fence_here().unwrap();
    std::thread::scope(|scope| {
        for _ in 0..THREADS {
            scope.spawn(|| (0..MANY / THREADS).for_each(|n| fenced.write("data", n).unwrap()));
        }
    });
    assert!(replies_held([&primary]) < MANY / 2, "{}", replies_held([&primary]));
}

#[test]
#[ignore = "long: make test-all"]
fn requests_share_their_confirmations_under_sentinel_and_on_a_quorum() {
    let pairs = [(); 3].map(|()| replicated(ServerKind::System));
    let primaries: Vec<&Server> = pairs.iter().map(|(primary, _)| primary).collect();
    let urls: Vec<String> = primaries.iter().map(|primary| primary.url()).collect();
    let sentinel = Sentinel::watch(primaries[0]);
    let watched = format!("redis+sentinel://127.0.0.1:{}/{}", sentinel.server().port(), sentinel.name());
    run(async {
        let locks = client_of([watched.as_str()]).ttl(10 * LONG).node_timeout(LONG).build().unwrap();
        all_kinds_share(&locks, primaries[0]).await;
        assert!(locks.settled(LONG).await);
        let locks =
            client_of(urls.iter().map(String::as_str)).ttl(10 * LONG).node_timeout(LONG).build().unwrap();
        let held = sharing(&primaries, "grants", acquire(&locks, MANY)).await;
        sharing(&primaries, "renewals", extend(&held)).await;
    });
}

#[test]
#[ignore = "long: make test-all"]
fn requests_share_their_confirmations_in_a_cluster_also_while_a_slot_moves() {
    let cluster = Cluster::builder(ServerKind::System).replicas(1).start();
    let primaries: Vec<&Server> = cluster.nodes().iter().take(3).collect();
    for primary in &primaries {
        primary.config_set("lockfence.replica-wait-ms", "15000");
        wait_for_state(primary, "ok");
    }
    let url = format!("redis+cluster://127.0.0.1:{}", primaries[0].port());
    let locks = client_of([url.as_str()]).ttl(10 * LONG).node_timeout(LONG).build().unwrap();
    run(async {
        let held = acquire(&locks, 3 * MANY).await;
        sharing(&primaries, "renewals", extend(&held)).await;
        let (fenced, key) = (held[0].fence_here().unwrap(), "{0}:count");
        let (slot, from) = (key_slot(key.as_bytes()), cluster.owner_index(key));
        let to = (from + 1) % 3;
        assert_counted(sharing(&[primaries[from]], "calls", increment(&fenced, key, MANY)).await, 1);
        cluster.begin_move(slot, from, to);
        cluster.move_keys(slot, from, to);
        let redirected = sharing(&[primaries[to]], "calls after ASK", increment(&fenced, key, MANY)).await;
        assert_counted(redirected, 301);
        cluster.finish_move(slot, from, to);
        assert_counted(
            sharing(&[primaries[to]], "calls after MOVED", increment(&fenced, key, MANY)).await,
            601,
        );
    });
}

#[test]
#[ignore = "long: make test-all"]
fn writes_are_confirmed_although_their_slot_has_moved_since_they_ran() {
    let cluster = Cluster::start(ServerKind::System);
    for primary in cluster.nodes() {
        primary.config_set("lockfence.replica-wait-ms", "15000");
        wait_for_state(primary, "ok");
        cmd!(primary.connect(), "ACL", "SETUSER", "worker", "on", ">secret", "+@all", "~{acct:*}:*").ok();
    }
    let url = format!("redis+cluster://worker:secret@127.0.0.1:{}", cluster.node(0).port());
    let locks = client_of([url.as_str()]).ttl(10 * LONG).fence_timeout(LONG).build().unwrap();
    run(async {
        for (account, is_finished) in [("{acct:1}", true), ("{acct:2}", false)] {
            let held = locks.try_acquire(format!("{account}:lock")).await.unwrap();
            let (fenced, key) = (held.fence_here().unwrap(), format!("{account}:count"));
            let (slot, from) = (key_slot(key.as_bytes()), cluster.owner_index(&key));
            let to = (from + 1) % 3;
            assert_counted(increment(&fenced, &key, 20).await, 1);
            // One poll sends the writes. Their confirmation needs the next.
            let mut writes = Box::pin(tokio::task::unconstrained(increment(&fenced, &key, 20)));
            cluster.node(from).pause();
            assert!(writes.as_mut().now_or_never().is_none());
            cluster.node(from).resume();
            let count = || cmd!(cluster.node(from).connect(), "GET", key.as_str()).text().to_owned();
            wait_until("the writes have run", LONG, count, |count| count == "40");
            cluster.begin_move(slot, from, to);
            cluster.move_keys(slot, from, to);
            if is_finished {
                cluster.finish_move(slot, from, to);
            }
            assert_counted(writes.await, 21);
        }
    });
}

/// The other servers name the slot's new owner before the old one redirects.
#[test]
#[ignore = "long: make test-all"]
fn writes_wait_for_the_redirect_of_a_slow_server_that_has_lost_their_slot() {
    let cluster = Cluster::builder(ServerKind::System).start();
    let url = format!("redis+cluster://127.0.0.1:{}", cluster.nodes()[0].port());
    let locks = client_of([url.as_str()]).ttl(10 * LONG).node_timeout(LONG).fence_timeout(LONG);
    let locks = locks.build().unwrap();
    run(async {
        let held = acquire(&locks, 10).await;
        // Their redirects show the client all servers.
        for held in &held {
            held.fence_here().unwrap().check().await.unwrap();
        }
        let (fenced, key) = (held[0].fence_here().unwrap(), "{0}:count");
        let (slot, from) = (key_slot(key.as_bytes()), cluster.owner_index(key));
        let to = (from + 1) % 3;
        cluster.begin_move(slot, from, to);
        cluster.move_keys(slot, from, to);
        cluster.finish_move(slot, from, to);
        cluster.node(from).pause();
        let resume = async {
            tokio::time::sleep(ms(800)).await;
            cluster.node(from).resume();
        };
        let (replies, ()) = tokio::join!(increment(&fenced, key, 20), resume);
        assert_counted(replies, 1);
    });
}

#[test]
#[ignore = "long: make test-all"]
fn a_batch_of_15000_writes_succeeds_and_loses_no_other_lock() {
    let (primary, _link, replica) = with_distant_replica(ms(2));
    let locks = Lockfence::builder().node(primary.url()).build().unwrap();
    run(async {
        let (held, other) =
            (get(&locks, Options::try_once()).await, locks.try_acquire("other").await.unwrap());
        assert_counted(increment(&held.fence_here().unwrap(), "count", 15_000).await, 1);
        assert_eq!(cmd!(replica.connect(), "GET", "count").text(), "15000");
        other.extend().await.unwrap();
    });
}

/// The setting is turned on while the locks are held.
#[test]
#[ignore = "long: make test-all"]
fn a_process_keeps_2000_locks_through_a_pause() {
    let (primary, link, _replica) = with_distant_replica(ms(20));
    primary.config_set("lockfence.replica-wait-ms", "0");
    let locks = Lockfence::builder().node(primary.url()).ttl(ms(20_000)).build().unwrap();
    run(async {
        let held = acquire(&locks, 2_000).await;
        let first_end = Instant::now() + ms(20_000);
        primary.config_set("lockfence.replica-wait-ms", "15000");
        wait_for_state(&primary, "ok");
        link.hold(Direction::ToClient);
        let refused = || count(&primary, "lock.extend", "failed_calls");
        wait_until("refused renewals", LONG, refused, |refused| *refused >= 2_000);
        link.pass();
        for held in &held {
            while held.is_held() && Instant::now() + held.remaining() < first_end {
                tokio::time::sleep(ms(100)).await;
            }
        }
        assert_eq!(held.iter().filter(|held| held.is_held()).count(), 2_000);
    });
}

/// A server with only fences holds each reply, so the batch takes over 6 s.
#[test]
#[ignore = "long: make test-all"]
fn only_the_users_timeout_ends_writes_that_queue_behind_held_replies() {
    let (server, (primary, _link, _replica)) =
        (Server::start(ServerKind::System), with_distant_replica(ms(100)));
    let client = || client_of([server.url().as_str()]).ttl(LONG);
    let data = redis::Client::open(primary.url()).unwrap();
    run(async {
        let held = get(&client().build().unwrap(), Options::try_once()).await;
        assert_counted(increment(&held.fence(&data).await.unwrap(), "count", 60).await, 1);
        assert_no_error_replies(&primary);
        let held = client().fence_timeout(ms(500)).build().unwrap().try_acquire("other").await.unwrap();
        let last = increment(&held.fence(&data).await.unwrap(), "count", 60).await.pop().unwrap();
        assert!(matches!(last, Err(Error::Indeterminate(_))), "{last:?}");
    });
}
