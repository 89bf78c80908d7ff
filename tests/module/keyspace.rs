//! The server's own commands on a lock's key. If the lock leaves its key, it is broken as by LOCK.BREAK: the
//! lease ends, the holder is fenced, waiting clients get LOCKLOST, and the next token is higher.

use crate::common::{
    LONG_MS, SOON, TOKEN_MAX, assert_one_error, assert_same_data, hold, info, lock_state, number, owner,
    pair, release, stat, waiter, wall_us, wire, words,
};
use lockfence_testkit::{
    Conn, Reply, Server, ServerKind, args, cmd, on_each_server, server_tests, wait_until,
};

/// Commands that make the lock `L` leave its key, each with one that prepares it.
const WAYS: [(&str, &str); 23] = [
    ("", "DEL L"),
    ("", "UNLINK L"),
    ("SET x 1", "DEL x L y"),
    ("", "RENAME L M"),
    ("", "RENAMENX L M"),
    ("", "MOVE L 1"),
    ("SET x 1", "RENAME x L"),
    ("LOCK.ACQUIRE x other 600000", "RENAME x L"),
    ("FENCE.ADVANCE x 5", "RENAME x L"),
    ("", "SET L x"),
    ("", "SETEX L 100 x"),
    ("", "MSET y 1 L x"),
    ("SET x 1", "COPY x L REPLACE"),
    ("RPUSH x 1", "SORT x STORE L"),
    ("", "SORT nothing STORE L"),
    ("SADD x 1", "SUNIONSTORE L x"),
    ("ZADD x 1 m", "ZRANGESTORE L x 0 -1"),
    ("SET x 1", "BITOP NOT L x"),
    ("", "EXPIRE L -1"),
    ("", "PEXPIREAT L 1"),
    ("", "PEXPIRE L 1"),
    ("", "FLUSHDB"),
    ("", "FLUSHALL ASYNC"),
];

/// Takes the lock. Deletes the key first if it holds other data.
fn take(conn: &mut Conn, lock: &str, owner: &str) -> u64 {
    let reply = cmd!(conn, "LOCK.ACQUIRE", lock, owner, LONG_MS);
    if reply.is_err() {
        cmd!(conn, "DEL", lock).int();
        return hold(conn, lock, owner);
    }
    reply.token()
}

server_tests! {
    fn a_lock_that_leaves_its_key_is_broken(kind: ServerKind) {
        let (server, replica) = pair(kind);
        let mut conn = server.connect();
        for (before, command) in WAYS {
            cmd!(conn, "FLUSHALL").ok();
            let token = hold(&mut conn, "L", "me");
            if !before.is_empty() {
                conn.cmd(words(before)).no_err();
            }
            let mut waiting = [waiter(&server, "L", "w1", 1), waiter(&server, "L", "w2", 2)];
            conn.cmd(words(command)).no_err();
            waiting.iter_mut().for_each(|client| assert_one_error(client, "LOCKLOST "));
            for name in ["L", "M"] {
                // A fence accepts higher tokens than its own.
                if !before.starts_with("FENCE") {
                    assert!(cmd!(conn, "FENCE.CHECK", name, token).is_err(), "{command}: accepted at {name}");
                }
                assert_ne!(cmd!(conn, "LOCK.EXTEND", name, "me", LONG_MS), Reply::Int(1), "{command}: {name}");
            }
            assert_same_data(&server, &replica);
            for name in ["M", "L"] {
                let next = take(&mut conn, name, "next");
                assert!(next > token, "{command}: {next} after {token} at {name}");
            }
            assert_same_data(&server, &replica);
        }
        assert_eq!(stat(&server, "waiters"), 0);
    }

    fn waiting_clients_get_locklost_even_if_the_lock_is_taken_again_at_once(kind: ServerKind) {
        let server = Server::start(kind);
        let mut conn = server.connect();
        let token = hold(&mut conn, "L", "me");
        let mut waiting = waiter(&server, "L", "w", 1);
        let take = args!["LOCK.ACQUIRE", "L", "next", LONG_MS];
        let replies = conn.pipeline(&[args!["MULTI"], args!["DEL", "L"], take, args!["EXEC"]]);
        assert!(replies[3].items()[1].token() > token);
        assert_one_error(&mut waiting, "LOCKLOST ");
        assert_eq!(number(&mut conn, "L", "waiters"), 0);
    }

    fn rename_and_move_keep_the_counter_and_end_the_lease(kind: ServerKind) {
        let server = Server::start(kind);
        let mut conn = server.connect();
        for (lock, command, db) in [("L", "RENAME L M", 0), ("M", "MOVE M 3", 3)] {
            let token = take(&mut conn, lock, "me");
            conn.cmd(words(command)).no_err();
            cmd!(conn, "SELECT", db).ok();
            let arrived = info(&mut conn, "M");
            assert_eq!((arrived.field("state").text(), arrived.field("counter").token()), ("free".into(), token));
            cmd!(conn, "FENCE.CHECK", "M", token).assert_err_prefix("FENCED ");
            let next = hold(&mut conn, "M", "next");
            assert!(next > token);
            release(&mut conn, "M", "next");
            cmd!(conn, "SELECT", 0).ok();
        }
        let token = take(&mut conn, "L", "me");
        let mut waiting = waiter(&server, "L", "w", 1);
        cmd!(conn, "RENAME", "L", "L").ok();
        assert_eq!(cmd!(conn, "FENCE.CHECK", "L", token).token(), token, "to its own name it goes nowhere");
        release(&mut conn, "L", "me");
        waiting.recv(SOON).token();
    }

    /// After a start the tokens of all locks begin with the same number.
    fn stale_tokens_stay_stale_when_another_lock_takes_the_name(kind: ServerKind) {
        let server = Server::start(kind);
        let mut conn = server.connect();
        let stale = [(); 3].map(|()| {
            let token = hold(&mut conn, "L", "me");
            release(&mut conn, "L", "me");
            token
        });
        hold(&mut conn, "L", "next");
        for grants in 1..=3 {
            for _ in 0..grants {
                hold(&mut conn, "other", "you");
                release(&mut conn, "other", "you");
            }
            cmd!(conn, "RENAME", "other", "L").ok();
            for token in stale {
                cmd!(conn, "FENCE.CHECK", "L", token).assert_err_prefix("FENCED ");
            }
        }
    }

    /// An old TTL must not end a later holder's lease.
    fn expire_works_until_the_next_grant_or_renewal(kind: ServerKind) {
        let (server, replica) = pair(kind);
        let (mut conn, mut there) = (server.connect(), replica.connect());
        let token = hold(&mut conn, "L", "me");
        let mut waiting = waiter(&server, "L", "w", 1);
        let mut ttl_after = |command: &[Vec<u8>]| {
            assert_eq!(cmd!(conn, "PEXPIRE", "L", LONG_MS).int(), 1);
            assert!(cmd!(conn, "PTTL", "L").int() > 0);
            conn.cmd(command).no_err();
            replica.wait_in_sync(&server);
            [cmd!(conn, "PTTL", "L").int(), cmd!(there, "PTTL", "L").int()]
        };
        for command in [
            args!["LOCK.ACQUIRE", "L", "me", LONG_MS],
            args!["LOCK.ACQUIRE", "L", "me", 1000], // the lease stays as it is
            args!["LOCK.EXTEND", "L", "me", LONG_MS],
            args!["LOCK.RELEASE", "L", "me"], // hands over
            args!["LOCK.BREAK", "L"],
            args!["LOCK.ACQUIRE", "L", "next", LONG_MS],
        ] {
            let ttl = ttl_after(&command);
            if command[0] != b"LOCK.BREAK" {
                assert_eq!(ttl, [-1, -1], "{command:?}");
            }
        }
        assert!(waiting.recv(SOON).token() > token);
        let token = number(&mut conn, "L", "token");
        let mut waiting = waiter(&server, "L", "w", 1);
        assert_eq!(cmd!(conn, "PEXPIRE", "L", 100).int(), 1);
        assert_one_error(&mut waiting, "LOCKLOST ");
        assert!(hold(&mut conn, "L", "after") > token);
        assert_same_data(&server, &replica);
    }

    /// Two locks would have the same token and owner.
    fn copy_is_refused(kind: ServerKind) {
        let server = Server::start(kind);
        let mut conn = server.connect();
        hold(&mut conn, "L", "me");
        hold(&mut conn, "other", "you");
        cmd!(conn, "FENCE.ADVANCE", "fence", 5).int();
        let before = server.digest();
        for command in ["COPY L M", "COPY other L REPLACE", "COPY L L DB 1", "COPY fence fence2", "COPY fence L REPLACE"] {
            let reply = conn.cmd(words(command));
            assert!(reply == Reply::Int(0) || reply.is_err(), "{command}: {reply:?}");
        }
        assert_eq!(server.digest(), before);
    }

    fn commands_that_fail_do_not_change_the_lock(kind: ServerKind) {
        let server = Server::start(kind);
        let mut conn = server.connect();
        cmd!(conn, "SET", "x", 1).ok();
        hold(&mut conn, "L", "me");
        let mut waiting = waiter(&server, "L", "w", 1);
        let before = lock_state(&mut conn, "L");
        for command in [
            "RENAMENX L x", "RENAMENX x L", "SET L x NX", "SET L x GET", "SET L x BOGUS", "MSETNX y 1 L 2", "GETDEL L",
            "INCR L", "LPUSH L 1", "RESTORE L 0 garbage REPLACE", "PERSIST L", "TOUCH L", "DUMP L", "OBJECT ENCODING L",
            "SWAPDB 1 2",
        ] {
            conn.cmd(words(command));
            assert_eq!(lock_state(&mut conn, "L"), before, "{command}");
        }
        waiting.assert_silent(30);
    }

    fn swapdb_moves_locks_with_their_leases_and_ends_waits(kind: ServerKind) {
        let (server, replica) = pair(kind);
        let mut conn = server.connect();
        let mut waiting = Vec::new();
        let tokens = [0, 5, 2].map(|db| {
            cmd!(conn, "SELECT", db).ok();
            let token = hold(&mut conn, "L", "me");
            let mut client = server.connect();
            cmd!(client, "SELECT", db).ok();
            client.send(args!["LOCK.ACQUIRE", "L", "w", LONG_MS, "WAIT", 0]);
            wait_until("it to wait", SOON, || number(&mut conn, "L", "waiters"), |waiters| *waiters == 1);
            waiting.push(client);
            token
        });
        cmd!(conn, "SWAPDB", 0, 5).ok();
        assert_one_error(&mut waiting[0], "LOCKLOST ");
        assert_one_error(&mut waiting[1], "LOCKLOST ");
        waiting[2].assert_silent(30);
        for (db, token) in [(5, tokens[0]), (0, tokens[1])] {
            cmd!(conn, "SELECT", db).ok();
            assert_eq!(number(&mut conn, "L", "token"), token);
            release(&mut conn, "L", "me");
            assert!(hold(&mut conn, "L", "next") > tokens[0].max(tokens[1]), "above both locks of that name");
        }
        cmd!(conn, "FLUSHALL").ok();
        assert_one_error(&mut waiting[2], "LOCKLOST ");
        assert_same_data(&server, &replica);
    }

    fn volatile_policies_do_not_evict_locks(kind: ServerKind) {
        let server = Server::builder(kind).arg("maxmemory-policy", "volatile-ttl").start();
        let mut conn = server.connect();
        hold(&mut conn, "L", "me");
        cmd!(conn, "SET", "volatile", "x", "EX", 1000).ok();
        server.config_set("maxmemory", "1");
        cmd!(conn, "SET", "x", "y").assert_err_prefix("OOM ");
        assert_eq!(cmd!(conn, "EXISTS", "volatile", "L").int(), 1);
        assert_eq!(owner(&mut conn, "L").as_deref(), Some("me"));
    }

    /// MIGRATE needs that. An existing lock at that key is broken first.
    fn a_restored_lock_keeps_its_lease(kind: ServerKind) {
        let (server, replica) = pair(kind);
        let mut conn = server.connect();
        let token = hold(&mut conn, "L", "me");
        let dump = cmd!(conn, "DUMP", "L");
        cmd!(conn, "DEL", "L").int();
        cmd!(conn, "RESTORE", "L", 0, dump.bytes()).ok();
        assert_eq!((owner(&mut conn, "L").as_deref(), number(&mut conn, "L", "token")), (Some("me"), token));
        assert!(number(&mut conn, "L", "ttl-ms") > LONG_MS / 2);
        release(&mut conn, "L", "me");
        let newer = hold(&mut conn, "L", "you");
        let mut waiting = waiter(&server, "L", "w", 1);
        cmd!(conn, "RESTORE", "L", 0, dump.bytes(), "REPLACE").ok();
        assert_one_error(&mut waiting, "LOCKLOST ");
        assert_same_data(&server, &replica);
        cmd!(conn, "LOCK.BREAK", "L").int();
        assert!(hold(&mut conn, "L", "next") > newer + 1, "above all that the name has seen");
        assert_same_data(&server, &replica);
    }

    /// It would use up the tokens of all locks. Files and the replication link are trusted.
    fn a_dump_with_a_token_far_ahead_is_refused(kind: ServerKind) {
        let server = Server::start(kind);
        let mut conn = server.connect();
        let most = wall_us().max(stat(&server, "token_floor")) + 60_000_000;
        let payload = |counter| wire::lock_payload(&wire::Lock::free(counter));
        for (counter, taken) in [(most - 1_000_000, true), (most + 60_000_000, false), (TOKEN_MAX, false)] {
            let reply = cmd!(conn, "RESTORE", "L", 0, payload(counter), "REPLACE");
            assert_eq!(!reply.is_err(), taken, "{counter} of at most {most}: {reply:?}");
        }
        assert!(hold(&mut conn, "other", "me") < most + 1_000_000);
        a_file_and_a_primary_are_trusted(kind);
    }

    fn scan_and_type_find_locks_and_fences(kind: ServerKind) {
        let server = Server::start(kind);
        let mut conn = server.connect();
        hold(&mut conn, "lock", "me");
        cmd!(conn, "FENCE.ADVANCE", "fence", 5).int();
        cmd!(conn, "SET", "string", "x").ok();
        for (kind, key) in [("lockfence", "lock"), ("fencemark", "fence")] {
            assert_eq!(cmd!(conn, "TYPE", key).text(), kind);
            let found = cmd!(conn, "SCAN", 0, "COUNT", 1000, "TYPE", kind);
            assert_eq!(found.items()[1].items(), [Reply::Bulk(key.into())]);
            for look in ["MEMORY USAGE", "OBJECT REFCOUNT", "OBJECT IDLETIME", "DEBUG OBJECT"] {
                conn.cmd(words(&format!("{look} {key}"))).no_err();
            }
        }
    }
}

/// A primary loads a lock that is far ahead from a file, and its replica follows.
fn a_file_and_a_primary_are_trusted(kind: ServerKind) {
    let far = wall_us() + 3_600_000_000;
    let record = wire::rdb_key(0, b"L", wire::type_id(wire::LOCK, 1), &wire::Lock::free(far).bytes());
    let (primary, replica) = (Server::start(kind), Server::start(kind));
    primary.kill9();
    std::fs::write(primary.dir().join("dump.rdb"), wire::rdb_file(None, &[record])).unwrap();
    primary.restart();
    replica.replicate_from(&primary);
    assert_same_data(&primary, &replica);
    assert!(hold(&mut primary.connect(), "L", "me") > far);
    assert_same_data(&primary, &replica);
}

/// If a module subscribes to key events, Valkey 8.1 and 9.1 leave the client in the other database.
#[test]
fn copy_and_move_do_not_change_the_clients_database() {
    on_each_server(|kind| {
        let server = Server::start(kind);
        let mut conn = server.connect();
        for (command, after) in [("COPY a b DB 3", "after copy"), ("MOVE a 4", "after move")] {
            cmd!(conn, "SET", "a", 1).ok();
            conn.cmd(words(command)).no_err();
            cmd!(conn, "SET", after, 1).ok();
            assert_eq!(cmd!(server.connect(), "EXISTS", after).int(), 1, "{after} went elsewhere");
        }
    });
}
