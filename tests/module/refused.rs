//! Refused requests: one example for each command and kind of mistake. The core's tests list what the parser
//! refuses.

use crate::common::{
    LONG_MS, SOON, TOKEN_MAX, hold, lock_state, number, release, shorten, shorten_and_send, stat, wait_free,
    waiter, wire,
};
use lockfence_testkit::{Conn, Server, ServerKind, args, cmd, server_tests, wait_until};

/// A server where `me` holds `lock` and `next` waits for it, and that client.
fn scene(kind: ServerKind) -> (Server, Conn) {
    let server = Server::start(kind);
    hold(&mut server.connect(), "lock", "me");
    cmd!(server.connect(), "FENCE.ADVANCE", "fence", 5).int();
    let next = waiter(&server, "lock", "next", 1);
    (server, next)
}

/// Each request gets an error that begins with the given text, and changes nothing.
#[track_caller]
fn assert_refused(server: &Server, requests: &[(&str, Vec<Vec<u8>>)]) {
    let mut conn = server.connect();
    let see = |conn: &mut Conn| (server.digest(), lock_state(conn, "lock"), stat(server, "highest_token"));
    let before = see(&mut conn);
    for (prefix, words) in requests {
        let line = conn.cmd(words).assert_err_prefix(prefix).to_owned();
        assert_eq!(see(&mut conn), before, "changed by what was refused with {line}");
    }
}

server_tests! {
    fn wrong_arguments_are_refused_by_name(kind: ServerKind) {
        let (server, _next) = scene(kind);
        assert_refused(&server, &[
            ("ERR wrong number of arguments", args!["LOCK.ACQUIRE", "lock", "me"]),
            ("ERR wrong number of arguments", args!["LOCK.RELEASE", "lock"]),
            ("ERR wrong number of arguments", args!["LOCK.EXTEND", "lock", "me"]),
            ("ERR wrong number of arguments", args!["LOCK.INFO"]),
            ("ERR wrong number of arguments", args!["LOCK.BREAK"]),
            ("ERR wrong number of arguments", args!["FENCE.WRITE", "fence", 5, "data"]),
            ("ERR wrong number of arguments", args!["FENCE.CALL", "fence", 5]),
            ("ERR wrong number of arguments", args!["FENCE.CHECK", "fence"]),
            ("ERR wrong number of arguments", args!["FENCE.ADVANCE", "fence"]),
            ("ERR unexpected argument \"a\\r\\n+OK\"", args!["LOCK.ACQUIRE", "lock", "me", LONG_MS, "a\r\n+OK"]),
            ("ERR unexpected argument", args!["LOCK.EXTEND", "lock", "me", LONG_MS, "WAIT", 5]),
            ("ERR unexpected argument", args!["LOCK.INFO", "lock", "ALL"]),
            ("ERR unexpected argument", args!["LOCK.BREAK", "lock", "NOW"]),
            ("ERR unexpected argument", args!["FENCE.ADVANCE", "fence", 6, "EX", 5]),
            ("ERR SHARED and LIMIT exclude each other", args!["LOCK.ACQUIRE", "lock", "me", LONG_MS, "SHARED", "LIMIT", 2]),
            ("ERR unexpected argument", args!["LOCK.INFO", "lock", "COUNT", 1]),
            ("ERR LIMIT must be a decimal integer from 1 to 1000000", args!["LOCK.ACQUIRE", "x", "me", LONG_MS, "LIMIT", 1_000_001]),
            ("ERR WAIT timeout-ms must be", args!["LOCK.ACQUIRE", "x", "me", LONG_MS, "WAIT", -1]),
            ("ERR MINTOKEN must be", args!["LOCK.ACQUIRE", "x", "me", LONG_MS, "MINTOKEN", TOKEN_MAX + 1]),
            ("ERR MAXTOKEN must be", args!["LOCK.BREAK", "lock", "MAXTOKEN", 0]),
            ("ERR token must be", args!["FENCE.CHECK", "fence", "1e3"]),
            ("ERR token must be", args!["FENCE.ADVANCE", "fence", TOKEN_MAX + 1]),
            ("ERR token must be", args!["FENCE.WRITE", "fence", " 5", "data", "x"]),
            ("ERR token must be", args!["FENCE.CALL", "fence", "", "SET", "data", "x"]),
            ("ERR ttl-ms ", args!["LOCK.ACQUIRE", "x", "me", "1.5"]),
            ("ERR ttl-ms ", args!["LOCK.ACQUIRE", "x", "me", wire::TTL_MS_MAX + 1]),
            ("ERR ttl-ms ", args!["LOCK.EXTEND", "lock", "me", 0]),
            ("ERR owner must be 1 to 512 bytes", args!["LOCK.ACQUIRE", "x", "", LONG_MS]),
            ("ERR owner must be 1 to 512 bytes", args!["LOCK.RELEASE", "lock", vec![b'x'; 513]]),
            ("ERR owner must be 1 to 512 bytes", args!["LOCK.EXTEND", "lock", "", LONG_MS]),
        ]);
    }

    /// RELEASE, EXTEND and BREAK still work, and waiting clients get the lock.
    fn no_new_locks_at_the_memory_limit(kind: ServerKind) {
        let (server, mut next) = scene(kind);
        let mut conn = server.connect();
        let token = number(&mut conn, "lock", "token");
        hold(&mut conn, "held", "me");
        hold(&mut conn, "brief", "me");
        let mut timed = waiter(&server, "brief", "next", 1);
        server.config_set("maxmemory", "1");
        assert_refused(&server, &[
            ("OOM ", args!["LOCK.ACQUIRE", "new", "me", LONG_MS]),
            ("OOM ", args!["LOCK.ACQUIRE", "lock", "x", LONG_MS, "WAIT", 0]),
            ("OOM ", args!["FENCE.WRITE", "lock", token, "data", "x"]),
            ("OOM ", args!["FENCE.CALL", "lock", token, "SET", "data", "x"]),
            ("OOM ", args!["FENCE.ADVANCE", "fence", 6]),
        ]);
        assert_eq!(cmd!(conn, "LOCK.EXTEND", "lock", "me", LONG_MS).int(), 1);
        release(&mut conn, "lock", "me");
        assert!(next.recv(SOON).token() > token);
        assert_eq!(cmd!(conn, "LOCK.BREAK", "held").int(), 1);
        shorten(&mut conn, "brief", "me", 1);
        timed.recv(SOON).token();
    }

    fn a_replica_refuses_every_command_except_info(kind: ServerKind) {
        let (server, _next) = scene(kind);
        let replica = Server::start(kind);
        replica.replicate_from(&server);
        replica.wait_in_sync(&server);
        for read_only in ["yes", "no"] {
            replica.config_set("replica-read-only", read_only);
            let refused = [
                args!["LOCK.ACQUIRE", "lock", "me", LONG_MS],
                args!["LOCK.ACQUIRE", "new", "x", LONG_MS, "WAIT", 0],
                args!["LOCK.RELEASE", "lock", "me"],
                args!["LOCK.EXTEND", "lock", "me", LONG_MS],
                args!["LOCK.BREAK", "lock"],
                args!["FENCE.WRITE", "fence", 5, "data", "x"],
                args!["FENCE.CALL", "fence", 5, "GET", "data"],
                args!["FENCE.CHECK", "fence", 5],
                args!["FENCE.ADVANCE", "fence", 6],
            ];
            assert_refused(&replica, &refused.map(|words| ("READONLY ", words)));
        }
    }

    /// With the same error. The timer hands no lock over either.
    fn no_locks_are_granted_while_the_server_refuses_writes(kind: ServerKind) {
        for (error, setting, on, off) in [
            ("NOREPLICAS ", "min-replicas-to-write", "1", "0"),
            ("MISCONF ", "stop-writes-on-bgsave-error", "yes", "no"),
        ] {
            let (server, _next) = scene(kind);
            server.config_set(setting, off);
            if error == "MISCONF " {
                fail_to_save(&server);
            }
            let mut conn = server.connect();
            hold(&mut conn, "brief", "me");
            let mut next = waiter(&server, "brief", "next", 1);
            shorten_and_send(&mut conn, "brief", "me", 1, &format!("CONFIG SET {setting} {on}"));
            conn.recv(SOON).ok();
            wait_free(&mut conn, "brief");
            let refused = [
                args!["SET", "data", "x"],
                args!["LOCK.ACQUIRE", "new", "me", LONG_MS],
                args!["LOCK.RELEASE", "lock", "me"],
                args!["LOCK.EXTEND", "lock", "me", LONG_MS],
                args!["LOCK.BREAK", "lock"],
                args!["FENCE.WRITE", "fence", 6, "data", "x"],
                args!["FENCE.CALL", "fence", 6, "INCR", "n"],
                args!["FENCE.ADVANCE", "fence", 6],
            ];
            assert_refused(&server, &refused.map(|words| (error, words)));
            next.assert_silent(300);
            server.config_set(setting, off);
            next.recv(SOON).token();
        }
    }

    fn a_lock_that_issued_the_highest_token_grants_no_more(kind: ServerKind) {
        let server = with_exhausted_lock(kind);
        let mut conn = server.connect();
        let token = number(&mut conn, "last", "token");
        assert_eq!(token, TOKEN_MAX);
        let mut next = waiter(&server, "last", "next", 1);
        assert_eq!(cmd!(conn, "LOCK.BREAK", "last").int(), 1);
        next.recv(SOON).assert_err_prefix("EXHAUSTED ");
        cmd!(conn, "LOCK.ACQUIRE", "last", "x", LONG_MS).assert_err_prefix("EXHAUSTED ");
        cmd!(conn, "FENCE.CHECK", "last", TOKEN_MAX).assert_err_prefix("FENCED ");
    }
}

fn fail_to_save(server: &Server) {
    server.config_set("save", "3600 1");
    // A folder in the snapshot's place.
    std::fs::create_dir_all(server.dir().join("dump.rdb/full")).unwrap();
    cmd!(server.connect(), "BGSAVE").no_err();
    let status = || server.info("persistence")["rdb_last_bgsave_status"].clone();
    wait_until("the save to fail", SOON, status, |status| status == "err");
}

/// A server with a lock that is held with the highest token.
fn with_exhausted_lock(kind: ServerKind) -> Server {
    let lock = wire::Lock::held(TOKEN_MAX, b"me", TOKEN_MAX, LONG_MS, LONG_MS).bytes();
    let file = wire::rdb_file(None, &[wire::rdb_key(0, b"last", wire::type_id(wire::LOCK, 1), &lock)]);
    let server = Server::start(kind);
    server.kill9();
    std::fs::write(server.dir().join("dump.rdb"), file).unwrap();
    server.restart();
    server
}
