//! `LOCK.TOP`, and how `WAITED` reaches the statistics.

use lockfence_testkit::{Conn, Reply, Server, ServerKind, cmd, server_tests, wait_until};

use crate::common::{
    LONG_MS, SOON, hold, queue, release, request, stat, use_once, wait_queue, waiter, waiter_with,
};

const HOUR_MS: u64 = 3_600_000;

/// The names of all locks in the table, in order.
pub(crate) fn ranked(conn: &mut Conn) -> Vec<String> {
    cmd!(conn, "LOCK.TOP", 512).items().iter().map(|entry| entry.field("lock").text()).collect()
}

/// The first entry.
#[track_caller]
pub(crate) fn hottest(conn: &mut Conn) -> Reply {
    cmd!(conn, "LOCK.TOP", 1).items().first().expect("an entry").clone()
}

fn numbers<const N: usize>(entry: &Reply, names: [&str; N]) -> [u64; N] {
    names.map(|name| entry.field(name).int().unsigned_abs())
}

server_tests! {
    fn locks_are_ranked_by_time_waited_and_then_by_refusals(kind: ServerKind) {
        let server = Server::start(kind);
        let mut conn = server.connect();
        use_once(&mut conn, "uncontended");
        for (lock, options, times) in [("busy", "", 3), ("slow", "WAIT 20", 1), ("calm", "", 1)] {
            hold(&mut conn, lock, "alice/9f3c");
            (0..times).for_each(|_| conn.cmd(request(lock, "bob/2b71", options)).nil());
        }
        assert_eq!(ranked(&mut conn), ["slow", "busy", "calm"]);
        let top = cmd!(server.connect_resp3(), "LOCK.TOP", 2);
        let [slow @ Reply::Map(_), busy] = top.items() else { panic!("{top:?}") };
        let counts = ["waits", "timeouts", "refusals", "waiters"];
        assert_eq!([numbers(slow, counts), numbers(busy, counts)], [[1, 1, 0, 0], [0, 0, 3, 0]]);
        let [waited_ms, longest_ms, ago_ms, window_ms] = numbers(slow, ["waited-ms", "longest-ms", "turned-away-ms", "window-ms"]);
        assert!(waited_ms >= 20 && longest_ms == waited_ms && ago_ms >= 20 && (1000..=60_000).contains(&window_ms), "{slow:?}");
        assert_eq!(slow.field("holder").text(), "alice");
        cmd!(conn, "LOCK.TOP", "reset").ok();
        assert!(ranked(&mut conn).is_empty());
        cmd!(conn, "LOCK.TOP", -1).assert_err_prefix("ERR count must be ");
        cmd!(conn, "LOCK.TOP", 1, 2).assert_err_prefix("ERR unexpected argument ");
    }

    fn a_blocked_request_counts_while_it_waits_and_names_the_current_holder(kind: ServerKind) {
        let server = Server::start(kind);
        let (mut conn, mut operator) = (server.connect(), server.connect());
        hold(&mut conn, "lock", "alice/1");
        let _waiting = [waiter(&server, "lock", "bob/1", 1), waiter(&server, "lock", "carol/1", 2)];
        release(&mut conn, "lock", "alice/1");
        cmd!(operator, "SELECT", 5).ok();
        assert_eq!(numbers(&hottest(&mut operator), ["db", "waits", "waiters"]), [0, 2, 1]);
        cmd!(operator, "LOCK.TOP", "RESET").ok();
        let entry = wait_until("time to pass", SOON, || hottest(&mut operator), |entry| entry.field("held-ms").int() >= 30);
        assert!(entry.field("holder").text() == "bob" && entry.field("waited-ms").int() >= 30, "{entry:?}");
        assert_eq!(numbers(&entry, ["waits", "turned-away-ms"]), [1, 0]);
        assert!(cmd!(operator, "CLIENT", "INFO").text().contains(" db=5 "));
    }

    fn a_wait_that_is_interrupted_still_counts(kind: ServerKind) {
        let server = Server::start(kind);
        let mut conn = server.connect();
        hold(&mut conn, "lock", "alice/1");
        waiter(&server, "lock", "leaves", 1).close();
        wait_queue(&mut conn, "lock", 0);
        let _waiting = waiter(&server, "lock", "loses the key", 1);
        cmd!(conn, "FLUSHALL").ok();
        assert_eq!(numbers(&hottest(&mut conn), ["waits", "timeouts", "waiters"]), [2, 0, 0]);
    }

    fn the_wait_in_a_client_counts_once(kind: ServerKind) {
        let server = Server::start(kind);
        let (mut conn, mut expected) = (server.connect(), 0);
        for mode in ["", "SHARED", "LIMIT 1"] {
            let ask = |conn: &mut Conn, owner, options| conn.cmd(request("lock", owner, &format!("{mode} {options} WAITED {HOUR_MS}")));
            ask(&mut conn, "granted", "").token();
            ask(&mut conn, "granted", "").token();
            release(&mut conn, "lock", "granted");
            hold(&mut conn, "lock", "holder");
            ask(&mut conn, "refused", "").nil();
            ask(&mut conn, "times out", "WAIT 1").nil();
            for options in ["KEEP 60000", "KEEP 60000 WAIT 1", ""] {
                ask(&mut conn, "queued", options).nil();
            }
            release(&mut conn, "lock", "holder");
            ask(&mut conn, "queued", "KEEP 60000").token();
            release(&mut conn, "lock", "queued");
            expected += 4;
            let [waited_ms, longest_ms, waits] = numbers(&hottest(&mut conn), ["waited-ms", "longest-ms", "waits"]);
            assert_eq!([waits, waited_ms / HOUR_MS, longest_ms / HOUR_MS], [expected, expected, 1], "{mode}");
            let [count, sum, short] = ["count", "sum", "le_600000"].map(|name| stat(&server, &format!("wait_ms_{name}")));
            assert_eq!([count, sum / HOUR_MS, short], [expected, expected, 0], "{mode}");
        }
    }

    fn the_wait_in_a_client_lets_only_a_reader_pass_the_queue(kind: ServerKind) {
        let server = Server::start(kind);
        let mut conn = server.connect();
        conn.cmd(request("slots", "holder", "LIMIT 5")).token();
        let _first = waiter_with(&server, "slots", "first", "LIMIT 1 WAIT 0", 1);
        conn.cmd(request("slots", "second", &format!("LIMIT 5 KEEP 60000 WAITED {HOUR_MS}"))).nil();
        assert_eq!(queue(&mut conn, "slots"), ["first", "second"]);
        assert!(stat(&server, "oldest_wait_ms") < HOUR_MS);
    }

    fn it_answers_while_the_server_loads(kind: ServerKind) {
        let server = Server::builder(kind).arg("loading-process-events-interval-bytes", 1024).start();
        let (mut conn, mut loader) = (server.connect(), server.connect());
        hold(&mut conn, "lock", "alice/1");
        conn.cmd(request("lock", "bob/1", "")).nil();
        cmd!(conn, "DEBUG", "POPULATE", 20_000, "key", 20).ok();
        server.config_set("key-load-delay", "2000");
        loader.send(["DEBUG", "RELOAD"]);
        let refusal = wait_until("the load", SOON, || cmd!(conn, "LOCK.LIST", 0), Reply::is_err);
        refusal.assert_err_prefix("LOADING ");
        assert_eq!(ranked(&mut conn), ["lock"]);
        cmd!(conn, "CONFIG", "SET", "key-load-delay", 0).ok();
        loader.recv(SOON).ok();
    }

    fn the_table_is_bounded_and_keeps_a_hot_lock(kind: ServerKind) {
        let server = Server::start(kind);
        let mut conn = server.connect();
        let flood = "for i = 1, 3000 do
            local lock = i % 100 < 3 and 'hot' or string.rep('x', 500) .. i
            redis.call('LOCK.ACQUIRE', lock, string.rep('o', 500) .. '/1', ARGV[1])
            redis.call('LOCK.ACQUIRE', lock, 'refused', ARGV[1])
        end";
        cmd!(conn, "EVAL", flood, 0, LONG_MS).no_err();
        let names = ranked(&mut conn);
        assert_eq!(names[..2], ["hot".to_owned(), format!("{}...", "x".repeat(128))]);
        assert!(cmd!(conn, "LOCK.TOP", 100_000).items().len() <= 512);
        assert_eq!(cmd!(conn, "LOCK.TOP").items().len(), 10);
    }
}
