//! `Lockfence::admin` on real servers. The program's output is tested in `tests/program`.

use std::collections::BTreeSet;
use std::net::TcpListener;
use std::time::Duration;

use lockfence_client::admin::{Admin, LockState, Mode, NoAnswer};
use lockfence_client::{Lockfence, Lost, Options};
use lockfence_testkit::{Cluster, Server, ServerKind, cmd, server_tests, wait_until};

use crate::common::{LONG, run};
use crate::wait_everywhere;

fn client(servers: &[Server]) -> Lockfence {
    let nodes = servers.iter().fold(Lockfence::builder(), |builder, server| builder.node(server.url()));
    nodes.ttl(Duration::from_secs(9)).node_timeout(Duration::from_secs(2)).build().unwrap()
}

async fn only(admin: &Admin, lock: &str) -> Option<LockState> {
    admin.look(lock, 0).await.pop().unwrap().answer.unwrap()
}

/// Otherwise a program could not spawn them.
#[test]
fn requests_can_run_in_tasks_of_their_own() {
    fn is_send(_: impl Send) {}
    let admin = Lockfence::builder().node("redis://127.0.0.1:1").build().unwrap().admin();
    is_send(admin.list("*", 0));
    is_send(admin.in_use("*", 0));
    is_send(admin.top());
    is_send(admin.log(1));
    is_send(admin.reset_log());
    is_send(admin.inspect());
    is_send(admin.inspect_fully());
    is_send(admin.look("lock", 0));
    is_send(admin.break_lock("lock"));
    is_send(admin.break_seen("lock", &[]));
}

/// Servers on several loopback addresses, and those behind a local proxy, look like this.
#[test]
fn a_replica_on_loopback_with_the_port_of_its_primary_is_not_taken_for_the_primary() {
    let primary = [Server::start(ServerKind::System)];
    let port = primary[0].port();
    let _proxy = TcpListener::bind(("127.0.0.2", port)).unwrap();
    let _replicas = ["127.0.0.1", "127.0.0.2"].map(|ip| {
        let replica = Server::builder(ServerKind::System).arg("replica-announce-ip", ip);
        let replica = replica.arg("replica-announce-port", port).start();
        replica.replicate_from(&primary[0]);
        let mut conn = primary[0].connect();
        let info = || cmd!(conn, "INFO", "replication").text();
        wait_until("the replica", LONG, info, |info| info.contains(&format!("ip={ip},")));
        replica
    });
    let admin = client(&primary).admin().within(Duration::from_secs(2));
    let found = run(admin.inspect()).pop().unwrap().answer.unwrap();
    let addresses: Vec<String> = found.into_iter().map(|server| server.address).collect();
    assert_eq!(addresses, [format!("127.0.0.1:{port}"), format!("127.0.0.2:{port}")]);
}

server_tests! {
    /// Over many pages of SCAN, among other keys.
    #[ignore = "long: make test-all"]
    fn list_returns_each_lock_once_sorted_by_name(kind: ServerKind) {
        const COUNT: usize = 2500;
        let server = [Server::start(kind)];
        let mut conn = server[0].connect();
        let each = |n: usize| {
            let (lock, key) = (format!("lock:{n:04}"), format!("key:{n}"));
            [["LOCK.ACQUIRE", &lock, "me", "600000"].map(str::to_owned).to_vec(), ["SET", &key, "x"].map(str::to_owned).to_vec()]
        };
        conn.pipeline(&(0..COUNT).flat_map(each).collect::<Vec<_>>());
        cmd!(conn, "FENCE.ADVANCE", "fence", 5).no_err();
        run(async {
            let admin = client(&server).admin();
            let found = admin.list("*", 1).await.pop().unwrap().answer.unwrap();
            let names: Vec<String> = found.iter().map(|lock| String::from_utf8(lock.name.clone()).unwrap()).collect();
            assert_eq!(names, (0..COUNT).map(|n| format!("lock:{n:04}")).collect::<Vec<_>>());
            assert_eq!(admin.list("lock:00?5", 0).await[0].answer.as_ref().unwrap().len(), 10);
        });
    }

    fn in_a_cluster_list_asks_all_servers_and_break_the_right_one(kind: ServerKind) {
        let cluster = Cluster::start(kind);
        let node = format!("redis+cluster://127.0.0.1:{}", cluster.node(0).port());
        let names: Vec<String> = (0..60).map(|n| format!("lock:{n:02}")).collect();
        for name in &names {
            cmd!(cluster.connect_for(name), "LOCK.ACQUIRE", name, "me", 600_000).no_err();
        }
        let owners: BTreeSet<usize> = names.iter().map(|name| cluster.owner_index(name)).collect();
        assert!(owners.len() > 1, "locks at one server alone");
        run(async {
            let admin = Lockfence::builder().node(node).build().unwrap().admin();
            let found = admin.list("lock:*", 1).await.pop().unwrap().answer.unwrap();
            let found: Vec<String> = found.iter().map(|lock| String::from_utf8(lock.name.clone()).unwrap()).collect();
            assert_eq!(found, names);
            for name in &names {
                assert_eq!(admin.break_lock(name).await[0].answer, Ok(1), "{name}");
            }
        });
    }

    fn look_returns_mode_and_holders(kind: ServerKind) {
        let server = [Server::start(kind)];
        run(async {
            let client = client(&server);
            let admin = client.admin();
            assert_eq!(only(&admin, "lock").await, None);
            let held = client.acquire("lock", Options::try_once().limit(3)).await.unwrap();
            let state = only(&admin, "lock").await.unwrap();
            assert_eq!((state.mode, state.holders, state.waiters), (Some(Mode::Limit(3)), 1, 0));
            assert_eq!((state.counter, state.holder_list[0].token), (held.token(), held.token()));
            let left = state.holder_list[0].left;
            assert!(left > Duration::ZERO && left <= Duration::from_secs(9), "{left:?}");
            held.release().await;
            let state = only(&admin, "lock").await.unwrap();
            assert_eq!((state.mode, state.holders, state.holder_list.len()), (None, 0, 0));
        });
    }

    /// Each node compares its own tokens.
    fn a_break_of_the_holders_seen_leaves_later_ones(kind: ServerKind) {
        let servers: Vec<Server> = (0..3).map(|_| Server::start(kind)).collect();
        let take = |server: &Server, owner: &str| {
            cmd!(server.connect(), "LOCK.ACQUIRE", "lock", owner, 600_000, "SHARED").token();
        };
        // The third has no record of the lock yet.
        take(&servers[0], "a");
        std::thread::sleep(Duration::from_millis(2)); // the nodes' tokens differ
        take(&servers[1], "a");
        run(async {
            let admin = client(&servers).admin();
            let answers = |answers: Vec<lockfence_client::admin::AtNode<u64>>| -> Vec<_> {
                answers.into_iter().map(|node| node.answer).collect()
            };
            let mut seen = admin.look("lock", 0).await;
            servers.iter().for_each(|server| take(server, "b"));
            assert_eq!(answers(admin.break_seen("lock", &seen).await), [Ok(1), Ok(1), Ok(0)]);
            let now = admin.look("lock", 0).await;
            for node in now {
                let state = node.answer.unwrap().unwrap();
                let owners: Vec<_> = state.holder_list.iter().map(|holder| holder.owner.bytes()).collect();
                assert_eq!(owners, [b"b"], "{}", node.node);
            }
            assert_eq!(answers(admin.break_seen("lock", &seen).await), [Ok(0), Ok(0), Ok(0)]);
            // A node that did not answer the look is left alone.
            seen = admin.look("lock", 0).await;
            let silent = NoAnswer::new("silent", false);
            seen[1].answer = Err(silent.clone());
            let answers = answers(admin.break_seen("lock", &seen).await);
            assert_eq!(answers, [Ok(1), Err(silent), Ok(1)]);
        });
    }

    fn a_break_ends_the_hold_and_returns_each_nodes_answer(kind: ServerKind) {
        let servers: Vec<Server> = (0..3).map(|_| Server::builder(kind).may_die().start()).collect();
        run(async {
            let client = client(&servers);
            let held = client.acquire("lock", Options::wait_up_to(LONG)).await.unwrap();
            wait_everywhere(&servers);
            servers[2].kill9();
            let admin = client.admin();
            assert_eq!(admin.majority(), 2);
            let answers = admin.break_lock("lock").await;
            let names: Vec<&str> = answers.iter().map(|node| node.node.as_str()).collect();
            assert_eq!(names, admin.nodes());
            assert_eq!((&answers[0].answer, &answers[1].answer), (&Ok(1), &Ok(1)));
            assert!(answers[2].answer.is_err());
            assert!(matches!(held.lost().await, Lost::Broken(_)));
            // A renewal under way may have taken the lock again at a node; the client releases it there.
            held.release().await;
            assert!(client.settled(LONG).await);
            assert_eq!(admin.break_lock("lock").await[0].answer, Ok(0));
        });
    }
}
