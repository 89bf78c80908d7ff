//! Several fenced writes in one MULTI or script: all of them happen, or none.

use crate::common::{LONG_MS, SOON, hold, words};
use lockfence_testkit::{Conn, Reply, Server, ServerKind, args, cmd, server_tests, wait_until};

const POP: &str = "redis.call('FENCE.CALL', 'lock', ARGV[1], 'LPOP', 'todo')";
const PUSH: &str = "redis.call('FENCE.CALL', 'lock', ARGV[1], 'RPUSH', 'done', 'job')";

fn call(token: u64, command: &str) -> Vec<Vec<u8>> {
    words(&format!("FENCE.CALL lock {token} {command}"))
}

/// The jobs in `todo` and in `done`.
fn jobs(conn: &mut Conn) -> [i64; 2] {
    ["todo", "done"].map(|list| cmd!(conn, "LLEN", list).int())
}

server_tests! {
    fn a_lease_does_not_end_inside_a_transaction(kind: ServerKind) {
        let server = Server::start(kind);
        let mut conn = server.connect();
        for (mode, in_script) in [("SHARED", false), ("LIMIT 2", true)] {
            cmd!(conn, "FLUSHALL").ok();
            cmd!(conn, "RPUSH", "todo", "job").int();
            let [token, _] = ["a", "b"].map(|owner| conn.cmd(words(&format!("LOCK.ACQUIRE lock {owner} {LONG_MS} {mode}"))).token());
            if in_script {
                let script = format!("{POP} redis.call('LOCK.EXTEND', 'lock', 'a', 1) for i = 1, 5e6 do end {PUSH}");
                cmd!(conn, "EVAL", script, 0, token).no_err();
            } else {
                let (shorten, sleep) = (words("LOCK.EXTEND lock a 1"), words("DEBUG SLEEP 0.01"));
                conn.pipeline(&[args!["MULTI"], call(token, "LPOP todo"), shorten, sleep, call(token, "RPUSH done job"), args!["EXEC"]]);
            }
            assert_eq!(jobs(&mut conn), [0, 1], "{mode}");
            cmd!(conn, "DEBUG", "SLEEP", "0.01").ok();
            cmd!(conn, "EVAL", PUSH, 0, token).assert_err_prefix("FENCED ");
        }
    }

    /// The first command would free enough memory, but the server judges a transaction at its start.
    fn at_the_memory_limit_no_fenced_write_of_a_transaction_runs(kind: ServerKind) {
        let server = Server::start(kind);
        let mut conn = server.connect();
        let token = hold(&mut conn, "lock", "me");
        let limit = server.used_memory() + 5_000_000;
        cmd!(conn, "SETRANGE", "big", 10_000_000, "x").int();
        cmd!(conn, "RPUSH", "todo", "job").int();
        let queued = [args!["MULTI"], call(token, "DEL big"), call(token, "LPOP todo"), call(token, "RPUSH done job"), call(token, "LLEN todo")];
        conn.pipeline(&queued);
        server.config_set("maxmemory", &limit.to_string());
        let replies = cmd!(conn, "EXEC");
        assert_eq!(jobs(&mut conn), [1, 0]);
        replies.items()[0].assert_err_prefix("OOM ");
        assert_eq!(replies.items()[3].int(), 1, "reading works");

        assert_eq!(conn.cmd(call(token, "DEL big")).int(), 1);
        wait_until("free memory", SOON, || cmd!(conn, "SET", "x", 1), |reply| !reply.is_err());
        conn.pipeline(&queued);
        assert!(!cmd!(conn, "EXEC").items().iter().any(Reply::is_err));
        assert_eq!(jobs(&mut conn), [0, 1]);
    }

    /// The forms that server-cases.md names for a mix of plain and fenced writes.
    fn at_the_memory_limit_the_server_refuses_a_mix_that_declares_its_need(kind: ServerKind) {
        let server = Server::start(kind);
        let mut conn = server.connect();
        let token = hold(&mut conn, "lock", "me");
        cmd!(conn, "RPUSH", "todo", "job").int();
        let declare = args!["FENCE.WRITE", "lock", token, "last job", "job"];
        let queued = [args!["MULTI"], declare, words("LPOP todo"), call(token, "RPUSH done job")];
        conn.pipeline(&queued);
        server.config_set("maxmemory", "1");
        cmd!(conn, "EXEC").assert_err_prefix("EXECABORT ");
        cmd!(conn, "EVAL", format!("#!lua\nredis.call('LPOP', 'todo') {PUSH}"), 0, token).assert_err_prefix("OOM ");
        assert_eq!(jobs(&mut conn), [1, 0]);

        server.config_set("maxmemory", "0");
        conn.pipeline(&queued);
        assert!(!cmd!(conn, "EXEC").items().iter().any(Reply::is_err));
        assert_eq!(jobs(&mut conn), [0, 1]);
    }

    /// As without the fence.
    fn at_the_memory_limit_the_first_write_of_a_script_decides(kind: ServerKind) {
        let server = Server::start(kind);
        let mut conn = server.connect();
        let token = hold(&mut conn, "lock", "me");
        cmd!(conn, "RPUSH", "todo", "job", "job").int();
        server.config_set("maxmemory", "1");
        cmd!(conn, "EVAL", format!("{POP} {PUSH}"), 0, token).no_err();
        cmd!(conn, "EVAL", format!("{PUSH} {POP}"), 0, token).assert_err_prefix("OOM ");
        conn.cmd(call(token, "RPUSH done job")).assert_err_prefix("OOM ");
        assert_eq!(jobs(&mut conn), [1, 1]);
        let write = "redis.call('FENCE.WRITE', 'lock', ARGV[1], 'k', 'v')";
        cmd!(conn, "EVAL", format!("#!lua flags=allow-oom\n{write} {PUSH}"), 0, token).no_err();
    }
}
