//! Checks what the other tests rely on: a crash fails a test, nothing is left running, replies are read correctly, and the
//! proxy works.
#![allow(clippy::unwrap_used, clippy::expect_used, clippy::panic, clippy::indexing_slicing, reason = "tests")]

use std::io::{BufRead, BufReader};
use std::path::Path;
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

use lockfence_testkit::{
    Direction, Proxy, Received, ReplicationStream, Reply, Server, ServerKind, args, cmd, send, server_tests,
    wait_for, wait_until,
};

const SOON: Duration = Duration::from_secs(20);

fn plain(kind: ServerKind) -> Server {
    Server::builder(kind).without_module().start()
}

fn behind_proxy(kind: ServerKind) -> (Server, Proxy) {
    let server = plain(kind);
    let proxy = Proxy::to(&server);
    (server, proxy)
}

fn bulk(text: &str) -> Reply {
    Reply::Bulk(text.as_bytes().to_vec())
}

server_tests! {
    fn a_server_ends_when_it_is_dropped(kind: ServerKind) {
        let server = plain(kind);
        let (process, dir) = (format!("/proc/{}", server.pid()), server.dir().to_path_buf());
        assert!(Path::new(&process).exists() && dir.is_dir());
        drop(server);
        assert!(!Path::new(&process).exists() && !dir.exists());
    }

    fn a_crash_of_the_server_fails_the_test(kind: ServerKind) {
        let server = plain(kind);
        server.connect().send(["DEBUG", "SEGFAULT"]);
        wait_until("the end", SOON, || server.is_alive(), |alive| !alive);
        let seen = std::panic::catch_unwind(move || drop(server)).expect_err("a failed test");
        let message = seen.downcast_ref::<String>().unwrap();
        assert!(message.contains("ended by signal 11 during the test"), "{message}");
    }

    fn replies_are_read_in_both_protocols(kind: ServerKind) {
        let server = plain(kind);
        let mut conn = server.connect();
        cmd!(conn, "SET", "key", b"\0\r\n\xff").ok();
        assert_eq!(cmd!(conn, "GET", "key").bytes(), b"\0\r\n\xff");
        cmd!(conn, "GET", "none").nil();
        assert_eq!(conn.last_raw(), b"$-1\r\n");
        cmd!(conn, "INCR", "key").assert_err_prefix("ERR value is not an integer");
        cmd!(conn, "HSET", "hash", "a", 1).no_err();
        assert_eq!(cmd!(conn, "HGETALL", "hash").field("a").text(), "1");
        let mut conn = server.connect_resp3();
        assert_eq!(cmd!(conn, "HGETALL", "hash"), Reply::Map(vec![(bulk("a"), bulk("1"))]));
        cmd!(conn, "CLIENT", "TRACKING", "ON").ok();
        cmd!(conn, "GET", "none").nil();
        cmd!(server.connect(), "SET", "none", 1).ok();
        cmd!(conn, "PING");
        let push = conn.recv_push(SOON).expect("an invalidation");
        assert_eq!(push.items()[1].items(), [bulk("none")]);
    }

    fn the_replication_stream_shows_each_command(kind: ServerKind) {
        let server = plain(kind);
        cmd!(server.connect(), "SET", "before", 1).ok();
        let mut stream = ReplicationStream::attach(&server);
        cmd!(server.connect(), "SET", "key", b"a b\n").ok();
        assert_eq!(stream.lines_until_now(&server), ["SELECT 0", "SET key a b\\n"]);
        assert_eq!(stream.lines_until_now(&server), [""; 0]);
    }

    fn the_proxy_counts_round_trips(kind: ServerKind) {
        let (_server, proxy) = behind_proxy(kind);
        let mut conn = proxy.connect();
        cmd!(conn, "PING");
        conn.pipeline(&[args!["PING"], args!["PING"]]);
        let stats = proxy.stats();
        assert_eq!((stats.connections, stats.requests, stats.replies, stats.round_trips), (1, 3, 3, 2));
    }

    fn the_proxy_delays_each_direction(kind: ServerKind) {
        let (_server, proxy) = behind_proxy(kind);
        let mut conn = proxy.connect();
        for direction in [Direction::ToServer, Direction::ToClient] {
            let by = Duration::from_millis(80);
            proxy.delay(direction, by);
            let start = Instant::now();
            cmd!(conn, "PING");
            assert!(start.elapsed() >= by, "{direction:?} took {:?}", start.elapsed());
            proxy.pass();
        }
    }

    /// The third request arrives nowhere, the second one's reply is held.
    fn the_proxy_holds_after_so_many_messages(kind: ServerKind) {
        let (server, proxy) = behind_proxy(kind);
        let (mut conn, mut other) = (proxy.connect(), proxy.connect());
        proxy.hold_after(Direction::ToServer, 2);
        proxy.hold_after(Direction::ToClient, 1);
        cmd!(conn, "INCR", "n");
        send!(conn, "INCR", "n");
        wait_until("a reply that is held", SOON, || proxy.held(), |held| *held == 1);
        send!(other, "INCR", "n");
        wait_until("a request that is held", SOON, || proxy.held(), |held| *held == 2);
        assert_eq!(cmd!(server.connect(), "GET", "n").text(), "2");
        proxy.pass();
        assert_eq!((conn.recv(SOON).int(), other.recv(SOON).int()), (2, 3));
    }

    fn the_proxy_cuts_refuses_and_loses_what_it_held(kind: ServerKind) {
        let (server, proxy) = behind_proxy(kind);
        let mut conn = proxy.connect();
        proxy.hold(Direction::ToClient);
        send!(conn, "INCR", "n");
        wait_until("the request to arrive", SOON, || cmd!(server.connect(), "GET", "n"), |n| !n.is_nil());
        conn.assert_silent(20);
        proxy.cut();
        conn.assert_closed(SOON);
        proxy.refuse();
        let refused = proxy.connect().try_cmd(["PING"], SOON);
        assert!(matches!(refused, Received::Closed(_)), "{refused:?}");
        proxy.pass();
        let mut old = proxy.connect();
        cmd!(old, "PING");
        proxy.black_hole();
        let mut new = proxy.connect();
        send!(old, "INCR", "n");
        send!(new, "INCR", "n");
        old.assert_silent(30);
        new.assert_silent(30);
        assert_eq!(cmd!(server.connect(), "GET", "n").text(), "1");
    }
}

#[test]
fn a_wait_that_fails_shows_what_was_seen_last() {
    let seen = std::panic::catch_unwind(|| {
        wait_for("the moon", Duration::from_millis(20), || Err::<(), _>("a cloud"));
    });
    let message = seen.expect_err("the wait fails").downcast::<String>().unwrap();
    assert!(message.contains("for the moon; last seen: \"a cloud\""), "{message}");
}

const ROLE: &str = "LOCKFENCE_TESTKIT_VICTIM";

/// The next test runs this in another process: it starts a server and waits to be killed.
#[test]
fn victim() {
    if std::env::var_os(ROLE).is_none() {
        return;
    }
    let server = std::thread::spawn(|| plain(ServerKind::System)).join().unwrap(); // outlives its thread
    server.assert_alive();
    println!("server {}", server.pid());
    let _ = std::io::stdin().read_line(&mut String::new());
}

#[test]
fn a_server_ends_with_a_killed_test_program() {
    let temp = tempfile::tempdir().unwrap(); // for what the victim cannot remove
    let mut victim = Command::new(std::env::current_exe().unwrap())
        .args(["--exact", "victim", "--nocapture"])
        .env(ROLE, "1")
        .env("TMPDIR", temp.path())
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .spawn()
        .unwrap();
    let lines = BufReader::new(victim.stdout.take().unwrap()).lines().map_while(Result::ok);
    let pid = lines.into_iter().find_map(|line| Some(line.split_once("server ")?.1.to_owned())).unwrap();
    let runs = || Path::new("/proc").join(&pid).join("exe").read_link().is_ok();
    assert!(runs(), "the server runs");
    victim.kill().unwrap();
    victim.wait().unwrap();
    wait_until("the server's end", SOON, runs, |runs| !runs);
}
