//! The least permissions that the client needs. The manual names each of them.

use std::fmt::Debug;
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::Duration;

use lockfence_client::admin::{AtNode, NoAnswer};
use lockfence_client::{Builder, ConfigError, Error, Held, Lockfence, Options, Released};
use lockfence_testkit::{
    Cluster, Proxy, Sentinel, Server, ServerKind, cmd, key_slot, server_tests, wait_until,
};

use crate::{add_replica, three};

const MANUAL: &str = include_str!("../../../../docs/permissions.md");
const TTL: Duration = Duration::from_secs(8);
const LONG: Duration = Duration::from_secs(60);

/// Creates one of three users. Returns the commands that it may run.
fn make(server: &Server, name: &str) -> Vec<&'static str> {
    let rules = match name {
        "worker" => "~lock:* +lock.acquire +lock.extend +lock.release",
        "writer" => "~fence:lock:* ~{acct:*}:* +fence.advance +fence.write +fence.check",
        "operator" => "~lock:* +scan +lock.info +lock.break",
        _ => panic!("no user {name}"),
    };
    let words: Vec<&str> =
        ["ACL", "SETUSER", name, "on", ">secret"].into_iter().chain(rules.split(' ')).collect();
    server.connect().cmd(&words).ok();
    rules.split(' ').filter(|rule| rule.starts_with('+')).collect()
}

fn change(server: &Server, name: &str, rule: &str) {
    cmd!(server.connect(), "ACL", "SETUSER", name, rule).ok();
}

/// Asserts that `works` succeeds, and that it fails without any one of `rights`.
fn needs<T: Debug, E: Debug>(server: &Server, name: &str, rights: &[&str], works: impl Fn() -> Result<T, E>) {
    works().unwrap_or_else(|error| panic!("{name} with {rights:?}: {error:?}"));
    for right in rights {
        assert!(
            *right == "+incrby" || MANUAL.contains(&right.replace('|', r"\|")),
            "{right} is not in the manual"
        );
        change(server, name, &right.replace('+', "-"));
        let done = works();
        assert!(done.is_err(), "{name} does not need {right}: {done:?}");
        change(server, name, right);
    }
}

fn url(server: &Server, user: &str) -> String {
    server.url().replace("://", &format!("://{user}:secret@"))
}

fn client(url: &str) -> Builder {
    Lockfence::builder().node(url).ttl(TTL).node_timeout(TTL / 4)
}

/// A new lock name each time, since a test without the right to release leaves its lock behind.
fn fresh() -> String {
    static USED: AtomicU32 = AtomicU32::new(0);
    format!("lock:{{acct:{}}}", USED.fetch_add(1, Ordering::Relaxed))
}

fn run<T>(test: impl Future<Output = T>) -> T {
    let runtime = tokio::runtime::Builder::new_multi_thread().worker_threads(2).enable_all().build().unwrap();
    runtime.block_on(async { tokio::time::timeout(LONG, test).await.expect("in time") })
}

/// Everything that a worker needs its rights for: try, wait, renew, release.
async fn work(locks: &Lockfence) -> Result<(), String> {
    let name = fresh();
    let first = locks.try_acquire(&name).await.map_err(|error| error.to_string())?;
    let waiting = tokio::spawn({
        let (locks, name) = (locks.clone(), name.clone());
        async move { locks.acquire(name, Options::wait_up_to(LONG)).await }
    });
    tokio::select! {
        lost = first.lost() => return Err(lost.to_string()),
        () = renewed(&first) => {}
    }
    if first.release().await != Released::Ended {
        return Err("not released".to_owned());
    }
    let second: Result<Held, Error> = waiting.await.unwrap();
    let ended = second.map_err(|error| error.to_string())?.release().await;
    (ended == Released::Ended).then_some(()).ok_or_else(|| "not released".to_owned())
}

async fn renewed(held: &Held) {
    let mut least = held.remaining();
    while held.remaining() <= least {
        least = held.remaining();
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
}

server_tests! {
    fn a_worker_needs_these_rights(kind: ServerKind) {
        let server = Server::start(kind);
        let rights = make(&server, "worker");
        let url = url(&server, "worker");
        let locks = || client(&url).build().unwrap();
        needs(&server, "worker", &rights, || run(work(&locks())));
    }

    fn a_worker_causes_no_entries_in_the_acl_log(kind: ServerKind) {
        let server = Server::start(kind);
        make(&server, "worker");
        change(&server, "worker", "+ping");
        change(&server, "worker", "+fence.check");
        if !kind.redis_at_least(7, 2) {
            assert!(cmd!(server.connect(), "ACL", "SETUSER", "worker", "+client|setinfo").is_err());
        } else {
            change(&server, "worker", "+client|setinfo");
        }
        let locks = client(&url(&server, "worker")).build().unwrap();
        run(async {
            let name = fresh();
            for _ in 0..3 {
                let waiting = Options::wait_up_to(Duration::from_millis(50));
                let held = locks.try_acquire(&name).await.unwrap();
                assert!(matches!(locks.acquire(&name, waiting).await, Err(Error::TimedOut { .. })));
                assert_eq!(held.release().await, Released::Ended);
            }
            assert!(locks.settled(LONG).await);
        });
        let log = cmd!(server.connect(), "ACL", "LOG");
        assert!(log.items().is_empty(), "{log:?}");
    }

    fn other_databases_replicas_and_the_disk_need_more(kind: ServerKind) {
        let (server, replica) = (Server::builder(kind).arg("appendonly", "yes").start(), Server::start(kind));
        add_replica(&server, &replica);
        make(&server, "worker");
        let base = url(&server, "worker");
        let once = |builder: Builder| run(async { builder.build().unwrap().try_acquire(fresh()).await });
        change(&server, "worker", "+select");
        needs(&server, "worker", &["+select"], || once(client(&format!("{base}/3"))));
        change(&server, "worker", "+wait");
        needs(&server, "worker", &["+wait"], || once(client(&base).min_replicas(1)));
        if !kind.redis_at_least(7, 2) {
            assert!(cmd!(server.connect(), "ACL", "SETUSER", "worker", "+waitaof").is_err());
        } else {
            change(&server, "worker", "+waitaof");
            needs(&server, "worker", &["+waitaof"], || once(client(&base).ttl(LONG).fsync()));
        }
    }

    fn sentinels_need_no_more(kind: ServerKind) {
        let server = Server::start(kind);
        let sentinel = Sentinel::watch(&server);
        make(&server, "worker");
        let url = format!("redis+sentinel://worker:secret@127.0.0.1:{}/main", sentinel.server().port());
        run(work(&client(&url).build().unwrap())).unwrap();
        change(&server, "worker", "+role");
        run(work(&client(&url).build().unwrap())).unwrap();
    }

    /// `ASKING` is needed for a lock whose slot is moving to another server.
    fn a_cluster_needs_more(kind: ServerKind) {
        let cluster = Cluster::start(kind);
        for node in cluster.nodes() {
            make(node, "worker");
            make(node, "operator");
            change(node, "worker", "+asking");
            change(node, "operator", "+asking");
            change(node, "operator", "+cluster|slots");
        }
        let port = cluster.node(0).port();
        let url = |user: &str| format!("redis+cluster://{user}:secret@127.0.0.1:{port}");
        run(work(&client(&url("worker")).build().unwrap())).unwrap();
        let moving = fresh();
        let from = cluster.owner_index(&moving);
        let to = (0..3).find(|index| *index != from).unwrap();
        cluster.begin_move(key_slot(moving.as_bytes()), from, to);
        let options = Options::try_once();
        needs(cluster.node(to), "worker", &["+asking"], || {
            run(async { client(&url("worker")).build().unwrap().acquire(&moving, options).await?.release().await; Ok::<_, Error>(()) })
        });
        let list = || run(async { answered(client(&url("operator")).build().unwrap().admin().list("*", 1).await) });
        needs(cluster.node(to), "operator", &["+asking"], list);
        needs(cluster.node(0), "operator", &["+cluster|slots"], list);
    }

    /// With `INFO` the client notices that two addresses are the same server.
    fn a_quorum_needs_one_more(kind: ServerKind) {
        let servers = three(kind);
        servers.iter().for_each(|server| drop(make(server, "worker")));
        let [first, second, third] = [0, 1, 2].map(|node| url(&servers[node], "worker"));
        let with_third = |third: &str| client(&first).node(&second).node(third).build().unwrap();
        run(work(&with_third(&third))).unwrap();

        let proxy = Proxy::to(&servers[0]);
        let first_again = proxy.url().replace("://", "://worker:secret@");
        // Only a grant is certain here: if one server gave both votes, a release finds no majority.
        drop(run(with_third(&first_again).try_acquire(fresh())).unwrap());
        servers.iter().for_each(|server| change(server, "worker", "+info"));
        // The client checks that in the background, so the first locks may still be granted.
        let is_refused = |locks: &Lockfence| {
            let refused = run(locks.try_acquire(fresh()));
            matches!(refused, Err(Error::Config(ConfigError::OneServerTwice { .. })))
        };
        let locks = with_third(&first_again);
        wait_until("refused", LONG, || is_refused(&locks), |refused| *refused);
    }

    fn a_writer_needs_these_rights(kind: ServerKind) {
        let (server, of_data) = (Server::start(kind), Server::start(kind));
        let rights = make(&of_data, "writer");
        let locks = client(&server.url()).build().unwrap();
        let data = redis::Client::open(url(&of_data, "writer")).unwrap();
        needs(&of_data, "writer", &rights, || {
            run(async {
                let held = locks.try_acquire(fresh()).await?;
                let fenced = held.fence(&data).await?;
                fenced.write("{acct:42}:balance", 1).await?;
                fenced.check().await
            })
        });
        let mut writer = of_data.connect_as("writer", "secret");
        cmd!(writer, "SET", "{acct:42}:balance", 2).assert_err_prefix("NOPERM");
    }

    fn a_fence_on_the_lock_itself_needs_more(kind: ServerKind) {
        let server = Server::start(kind);
        make(&server, "worker");
        let rights = ["~{acct:*}:*", "+fence.write", "+fence.call", "+incrby"];
        rights.iter().for_each(|rule| change(&server, "worker", rule));
        let url = url(&server, "worker");
        needs(&server, "worker", &rights[1..], || {
            run(async {
                let held = client(&url).build().unwrap().try_acquire(fresh()).await?;
                let fenced = held.fence_here().unwrap();
                fenced.write("{acct:42}:balance", 1).await?;
                fenced.call(redis::cmd("INCRBY").arg("{acct:42}:balance").arg(1)).await
            })
        });
    }

    fn an_operator_needs_these_rights(kind: ServerKind) {
        let server = Server::start(kind);
        make(&server, "operator");
        let all = || {
            let name = fresh();
            cmd!(server.connect(), "LOCK.ACQUIRE", name, "me", 60_000).token();
            run(async {
                let admin = client(&url(&server, "operator")).build().unwrap().admin();
                answered(admin.list("*", 1).await)?;
                answered(admin.look(&name, 1).await)?;
                answered(admin.break_lock(&name).await)
            })
        };
        needs(&server, "operator", &["+scan", "+lock.info", "+lock.break"], all);
    }
}

/// The first error that a node answered with.
fn answered<T>(nodes: Vec<AtNode<T>>) -> Result<(), NoAnswer> {
    nodes.into_iter().try_for_each(|node| node.answer.map(drop))
}
