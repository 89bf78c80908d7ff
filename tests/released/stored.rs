//! Loads the files that `scripts/fixtures` let a release write, and compares with what that release said it had.

use std::io::{Read, Write};
use std::net::{TcpListener, TcpStream};

use lockfence_testkit::{
    Conn, Reply, Server, ServerBuilder, ServerKind, cmd, on_servers_with, parse, previous_release,
    server_tests, wait_for, wait_until,
};

use crate::fixtures::{TOLERANCE_MS, YEAR_SECONDS, clock_after, number, unpack};
use crate::{LONG_MS, PATIENCE};

/// One release for each distinct stored form. The releases in between wrote the same as the one before them.
fn releases() -> [&'static str; 4] {
    ["7f1f49c", "2c75dc3", "47dda2c", previous_release()]
}

server_tests! {
    fn an_rdb_file_opens_whole(kind: ServerKind) {
        opens_whole(kind, from_rdb);
    }

    fn an_appended_aof_opens_whole(kind: ServerKind) {
        opens_whole(kind, |release, builder| from_aof(builder, unpack(release, "appended.aof")));
    }

    #[ignore = "long: make test-all"]
    fn a_rewritten_aof_opens_whole(kind: ServerKind) {
        opens_whole(kind, |release, builder| from_aof(builder, unpack(release, "rewritten.aof")));
    }

    #[ignore = "long: make test-all"]
    fn dumps_are_restored_whole(kind: ServerKind) {
        opens_whole(kind, |release, builder| {
            let server = builder.start();
            let mut conn = server.connect();
            messages(release, "restore.resp").iter().for_each(|command| send(&mut conn, command).ok());
            server
        });
    }

    #[ignore = "long: make test-all"]
    fn a_replication_stream_is_applied_whole(kind: ServerKind) {
        opens_whole(kind, |release, builder| {
            let server = builder.start();
            let mut link = become_primary_of(&server);
            link.write_all(&unpack(release, "replication.resp")).unwrap();
            wait_until("the stream's last key", PATIENCE, || server.info("keyspace"), |dbs| dbs.contains_key("db15"));
            server.promote();
            server
        });
    }

    fn stored_leases_have_ended_a_year_later(kind: ServerKind) {
        for release in releases() {
            let clock = clock_after(release, YEAR_SECONDS);
            let server = from_rdb(release, Server::builder(kind).wall_clock(&clock));
            assert_grants_a_higher_token(release, &server, "extended");
        }
    }
}

#[test]
#[ignore = "long: make test-all"]
fn the_aux_data_keeps_tokens_rising_when_the_clock_is_behind() {
    on_servers_with(
        |kind| kind.redis_at_least(7, 2),
        |kind| {
            for release in releases() {
                let clock = clock_after(release, -YEAR_SECONDS);
                let builder = Server::builder(kind).wall_clock(&clock);
                let server = builder.file("dump.rdb", unpack(release, "no-keys.rdb")).start();
                assert_grants_a_higher_token(release, &server, "deleted");
            }
        },
    );
}

fn opens_whole(kind: ServerKind, load: fn(&str, ServerBuilder) -> Server) {
    for release in releases() {
        eprintln!("release {release}");
        let clock = clock_after(release, 2); // both times are rounded down to seconds
        let server =
            load(release, Server::builder(kind).wall_clock(&clock).arg("lockfence.idle-ttl-ms", LONG_MS));
        let mut conn = server.connect_resp3();
        for pair in messages(release, "state.resp").chunks(2) {
            assert_same(&send(&mut conn, &pair[0]), &pair[1], &pair[0]);
        }
        for lock in ["exclusive:0", "shared", "limit", "extended"] {
            cmd!(conn, "LOCK.ACQUIRE", lock, "intruder", LONG_MS).nil();
            let token = cmd!(conn, "LOCK.INFO", lock).field("token").token();
            cmd!(conn, "FENCE.WRITE", lock, token, "balance", 1).ok();
            assert_eq!(cmd!(conn, "LOCK.RELEASE", lock, "alice").int(), 1);
        }
        assert_grants_a_higher_token(release, &server, "deleted");
    }
}

/// Maps may have gained fields, and errors may be worded differently.
fn assert_same(now: &Reply, then: &Reply, query: &Reply) {
    match then {
        Reply::Map(fields) => {
            assert!(matches!(now, Reply::Map(_)), "{query:?}: {now:?}");
            for (name, then) in fields {
                let now = now.field(&name.text());
                if name.text().ends_with("-ms") {
                    assert!(
                        now.int().abs_diff(then.int()) < TOLERANCE_MS,
                        "{query:?}: {name:?} {now:?}, was {then:?}"
                    );
                } else {
                    assert_same(now, then, query);
                }
            }
        }
        Reply::Array(items) => {
            assert_eq!(now.items().len(), items.len(), "{query:?}");
            now.items().iter().zip(items).for_each(|(now, then)| assert_same(now, then, query));
        }
        Reply::Error(line) => assert_eq!(now.err().split(' ').next(), line.split(' ').next(), "{query:?}"),
        _ => assert_eq!(now, then, "{query:?}"),
    }
}

fn assert_grants_a_higher_token(release: &str, server: &Server, lock: &str) {
    let token = cmd!(server.connect(), "LOCK.ACQUIRE", lock, "next", LONG_MS).int();
    assert!(token > number(release, "highest-token"), "{release}: {lock} got {token}");
}

fn from_rdb(release: &str, builder: ServerBuilder) -> Server {
    builder.file("dump.rdb", unpack(release, "dump.rdb")).start()
}

fn from_aof(builder: ServerBuilder, aof: Vec<u8>) -> Server {
    builder.arg("appendonly", "yes").file("appendonly.aof", aof).start()
}

/// Answers the server's handshake as a primary does. The server then expects a snapshot and commands.
fn become_primary_of(server: &Server) -> TcpStream {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    listener.set_nonblocking(true).unwrap();
    cmd!(server.connect(), "REPLICAOF", "127.0.0.1", listener.local_addr().unwrap().port()).ok();
    let (mut link, _) = wait_for("the replica to connect", PATIENCE, || listener.accept());
    link.set_read_timeout(Some(PATIENCE)).unwrap();
    while read_command(&mut link).items()[0].text() != "PSYNC" {
        link.write_all(b"+OK\r\n").unwrap();
    }
    link.write_all(format!("+FULLRESYNC {} 0\r\n", "1".repeat(40)).as_bytes()).unwrap();
    link
}

fn read_command(link: &mut TcpStream) -> Reply {
    let (mut bytes, mut next) = (Vec::new(), [0]);
    loop {
        link.read_exact(&mut next).unwrap();
        bytes.extend(next);
        if let Some((command, _)) = parse(&bytes).unwrap() {
            return command;
        }
    }
}

fn send(conn: &mut Conn, command: &Reply) -> Reply {
    conn.cmd(command.items().iter().map(Reply::bytes).collect::<Vec<_>>())
}

fn messages(release: &str, file: &str) -> Vec<Reply> {
    let bytes = unpack(release, file);
    let (mut messages, mut rest) = (Vec::new(), &bytes[..]);
    while let Some((message, length)) = parse(rest).unwrap() {
        messages.push(message);
        rest = &rest[length..];
    }
    assert!(rest.is_empty() && !messages.is_empty(), "{file} is incomplete");
    messages
}
