//! LOCK.INFO, LOCK.BREAK, the INFO section and the log: what an administrator sees and does.

use std::time::Instant;

use crate::common::{
    LONG_MS, SOON, TOKEN_MAX, acquire, hold, info, lock_state, number, queue, release, stat, wait_free,
    waiter, waiter_with,
};
use lockfence_testkit::{Conn, Reply, Server, ServerKind, args, cmd, server_tests, wait_until};

const FIELDS: [&str; 11] = [
    "state", "mode", "limit", "token", "counter", "grants", "holders", "waiters", "owner", "ttl-ms",
    "held-ms",
];

server_tests! {
    fn info_has_the_same_fields_in_both_protocols(kind: ServerKind) {
        let server = Server::start(kind);
        let (mut two, mut three) = (server.connect(), server.connect_resp3());
        cmd!(two, "LOCK.INFO", "lock").nil();
        let token = acquire(&mut two, "lock", "me", 100_000);
        let (flat, map) = (cmd!(two, "LOCK.INFO", "lock"), cmd!(three, "LOCK.INFO", "lock"));
        assert!(matches!((&flat, &map), (Reply::Array(_), Reply::Map(_))), "{flat:?} {map:?}");
        for reply in [&flat, &map] {
            let names: Vec<String> = reply.fields().iter().map(|(name, _)| name.text()).collect();
            assert_eq!(names, FIELDS);
            let texts = ["state", "mode", "owner"].map(|name| reply.field(name).text());
            assert_eq!(texts, ["held", "exclusive", "me"]);
            let numbers = ["limit", "grants", "holders", "waiters"].map(|name| reply.field(name).int());
            assert_eq!(numbers, [1, 1, 1, 0]);
            assert_eq!((reply.field("token").token(), reply.field("counter").token()), (token, token));
            assert!((70_000..=100_000).contains(&reply.field("ttl-ms").int()), "{reply:?}");
        }
    }

    fn a_free_lock_shows_its_counter_and_no_holder(kind: ServerKind) {
        let server = Server::start(kind);
        let mut conn = server.connect();
        let token = acquire(&mut conn, "lock", "me", 20);
        wait_free(&mut conn, "lock");
        let free = info(&mut conn, "lock");
        assert_eq!((free.field("state").text(), free.field("counter").token()), ("free".into(), token));
        ["mode", "limit", "token", "owner"].iter().for_each(|name| free.field(name).nil());
        let numbers = ["holders", "waiters", "ttl-ms", "held-ms"].map(|name| free.field(name).int());
        assert_eq!(numbers, [0; 4], "never negative, never huge");
    }

    fn held_ms_counts_from_the_grant_over_renewals(kind: ServerKind) {
        let server = Server::start(kind);
        let mut conn = server.connect();
        hold(&mut conn, "lock", "me");
        wait_until("a while", SOON, || number(&mut conn, "lock", "held-ms"), |held| *held >= 100);
        hold(&mut conn, "lock", "me");
        assert_eq!(cmd!(conn, "LOCK.EXTEND", "lock", "me", LONG_MS).int(), 1);
        assert!(number(&mut conn, "lock", "held-ms") >= 100);
    }

    fn full_lists_the_waiting_clients(kind: ServerKind) {
        let server = Server::start(kind);
        let mut conn = server.connect();
        hold(&mut conn, "lock", "me");
        let mut waiting: Vec<_> = (1..=12)
            .map(|n| waiter_with(&server, "lock", &format!("w{n}"), if n == 2 { "WAIT 500000" } else { "WAIT 0" }, n))
            .collect();
        let full = cmd!(conn, "LOCK.INFO", "lock", "full");
        let listed = full.field("waiter-list").items();
        assert_eq!(listed.len(), 10, "the default of COUNT");
        let names: Vec<String> = listed[1].fields().iter().map(|(name, _)| name.text()).collect();
        assert_eq!(names, ["owner", "mode", "waited-ms", "left-ms", "client-id"]);
        listed[0].field("left-ms").nil();
        assert!((400_000..=500_000).contains(&listed[1].field("left-ms").int()), "{listed:?}");
        let id = listed[0].field("client-id").int();
        assert_eq!(cmd!(conn, "CLIENT", "KILL", "ID", id).int(), 1, "what CLIENT takes");
        waiting[0].assert_closed(SOON);
        assert_eq!(cmd!(conn, "LOCK.INFO", "lock", "FULL", "COUNT", 3).field("waiter-list").items().len(), 3);
        assert_eq!(queue(&mut conn, "lock").len(), 11);
    }

    fn info_changes_nothing(kind: ServerKind) {
        let server = Server::start(kind);
        let mut conn = server.connect();
        hold(&mut conn, "lock", "me");
        let _waiting = waiter(&server, "lock", "w", 1);
        let before = (server.digest(), lock_state(&mut conn, "lock"), stat(&server, "highest_token"));
        for _ in 0..20 {
            cmd!(conn, "LOCK.INFO", "lock", "FULL").no_err();
        }
        assert_eq!((server.digest(), lock_state(&mut conn, "lock"), stat(&server, "highest_token")), before);
    }

    fn break_ends_the_lease_fences_the_holder_and_serves_the_queue(kind: ServerKind) {
        let server = Server::start(kind);
        let mut conn = server.connect();
        let token = hold(&mut conn, "lock", "me");
        assert_eq!(cmd!(conn, "LOCK.BREAK", "lock").int(), 1);
        cmd!(conn, "FENCE.WRITE", "lock", token, "data", "late").assert_err_prefix("FENCED ");
        assert_eq!(cmd!(conn, "LOCK.EXTEND", "lock", "me", LONG_MS).int(), 0);
        let counter = number(&mut conn, "lock", "counter");
        assert!(counter > token && hold(&mut conn, "lock", "me") > counter);
        let mut next = waiter(&server, "lock", "next", 1);
        let broken = conn.pipeline(&[
            args!["MULTI"],
            args!["LOCK.BREAK", "lock"],
            args!["LOCK.INFO", "lock"],
            args!["EXEC"],
        ]);
        assert_eq!(broken[3].items()[1].field("owner").text(), "next", "in the same step");
        next.recv(SOON).token();
    }

    /// After a release the last token still writes. BREAK ends that.
    fn break_of_a_free_lock_fences_its_last_holder(kind: ServerKind) {
        let server = Server::start(kind);
        let mut conn = server.connect();
        let token = hold(&mut conn, "lock", "me");
        release(&mut conn, "lock", "me");
        assert_eq!(cmd!(conn, "LOCK.BREAK", "lock", "MAXTOKEN", token - 1).int(), 0);
        assert_eq!(cmd!(conn, "FENCE.CHECK", "lock", token).token(), token);
        assert_eq!(cmd!(conn, "LOCK.BREAK", "lock").int(), 0);
        cmd!(conn, "FENCE.CHECK", "lock", token).assert_err_prefix("FENCED ");
        cmd!(conn, "LOCK.BREAK", "lock", "MAXTOKEN", TOKEN_MAX).int();
        assert!(number(&mut conn, "lock", "counter") < token + 1_000_000, "its numbers are not used up");
    }

    /// Another client may have got the lock since the administrator looked at it.
    fn break_with_maxtoken_spares_a_later_holder(kind: ServerKind) {
        let server = Server::start(kind);
        let mut conn = server.connect();
        let seen = hold(&mut conn, "lock", "a");
        release(&mut conn, "lock", "a");
        let token = hold(&mut conn, "lock", "b");
        let before = (lock_state(&mut conn, "lock"), server.digest());
        assert_eq!(cmd!(conn, "LOCK.BREAK", "lock", "MAXTOKEN", seen).int(), 0);
        assert_eq!((lock_state(&mut conn, "lock"), server.digest()), before);
        assert_eq!(cmd!(conn, "LOCK.BREAK", "lock", "MAXTOKEN", token).int(), 1);
    }

    fn the_log_names_the_user_who_broke_a_lock(kind: ServerKind) {
        let server = Server::start(kind);
        let mut conn = server.connect();
        hold(&mut conn, "deploy", "me");
        cmd!(conn, "ACL", "SETUSER", "olga", "on", ">pw", "~*", "+@all").ok();
        let mut admin = server.connect_as("olga", "pw");
        let id = admin.id();
        let clients = cmd!(conn, "CLIENT", "LIST", "ID", id).text();
        let address = clients.split(' ').find_map(|field| field.strip_prefix("addr=")).unwrap();
        assert_eq!(cmd!(admin, "LOCK.BREAK", "deploy").int(), 1);
        let log = server.log();
        let line = log.lines().find(|line| line.contains("LOCK.BREAK")).expect("a line in the log");
        for part in ["deploy", "olga", address] {
            assert!(line.contains(part), "{part} is not in {line}");
        }
    }

    /// The client of a script has no address.
    fn a_script_can_break_a_lock(kind: ServerKind) {
        let server = Server::start(kind);
        let mut conn = server.connect();
        hold(&mut conn, "deploy", "me");
        let script = "return redis.call('LOCK.BREAK', KEYS[1])";
        assert_eq!(cmd!(conn, "EVAL", script, 1, "deploy").int(), 1);
        assert!(server.log().contains("LOCK.BREAK \"deploy\" by default in a script"));
    }

    fn the_info_section_shows_the_oldest_wait(kind: ServerKind) {
        let server = Server::start(kind);
        let (mut conn, oldest) = (server.connect(), || stat(&server, "oldest_wait_ms"));
        hold(&mut conn, "stuck", "a");
        hold(&mut conn, "busy", "a");
        let ask = |conn: &mut Conn, lock| cmd!(conn, "LOCK.ACQUIRE", lock, "b", LONG_MS, "KEEP", 60_000).nil();
        ask(&mut conn, "stuck");
        wait_until("the wait to age", SOON, oldest, |ms| *ms >= 200);
        let began = Instant::now();
        ask(&mut conn, "busy");
        ask(&mut conn, "stuck");
        assert!(oldest() >= 200);
        cmd!(conn, "LOCK.RELEASE", "stuck", "b").int();
        assert!(u128::from(oldest()) <= began.elapsed().as_millis() + 1);
        cmd!(conn, "LOCK.RELEASE", "busy", "b").int();
        assert_eq!(oldest(), 0);
    }

    fn the_info_section_counts_what_happens(kind: ServerKind) {
        let server = Server::start(kind);
        let mut conn = server.connect();
        let version = server.info("lockfence")["lockfence_version"].clone();
        assert_eq!(version, env!("CARGO_PKG_VERSION"));
        let stale = hold(&mut conn, "lock", "a");
        hold(&mut conn, "lock", "a");
        cmd!(conn, "LOCK.ACQUIRE", "lock", "x", LONG_MS).nil();
        cmd!(conn, "LOCK.ACQUIRE", "lock", "x", LONG_MS, "WAIT", 10).nil();
        let mut next = waiter(&server, "lock", "b", 1);
        let mut lost = waiter(&server, "lock", "c", 2);
        assert_eq!(["waiters", "contended_locks", "held_locks"].map(|name| stat(&server, name)), [2, 1, 1]);
        release(&mut conn, "lock", "a");
        let token = next.recv(SOON).token();
        acquire(&mut conn, "brief", "a", 10);
        wait_free(&mut conn, "brief");
        hold(&mut conn, "brief", "b");
        release(&mut conn, "brief", "b");
        cmd!(conn, "FENCE.ADVANCE", "fence", 5).int();
        for refused in [
            args!["FENCE.CHECK", "lock", stale],
            args!["FENCE.WRITE", "lock", stale, "data", "x"],
            args!["FENCE.CALL", "lock", stale, "INCR", "n"],
            args!["FENCE.ADVANCE", "fence", 4],
        ] {
            conn.cmd(refused).assert_err_prefix("FENCED ");
        }
        cmd!(conn, "DEL", "lock").int();
        lost.recv(SOON).assert_err_prefix("LOCKLOST ");
        for (name, count) in [
            ("waiters", 0),
            ("contended_locks", 0),
            ("held_locks", 0),
            ("grants_total", 4),
            ("expired_total", 1),
            ("handovers_total", 1),
            ("wait_timeouts_total", 1),
            ("waits_lost_total", 1),
            ("fenced_total", 4),
        ] {
            assert_eq!(stat(&server, name), count, "{name}");
        }
        assert!(stat(&server, "highest_token") >= token);
    }

    fn a_policy_that_evicts_locks_causes_a_warning(kind: ServerKind) {
        const WARNING: &str = "may evict locks";
        for (policy, warns) in [("volatile-lru", false), ("allkeys-lru", true)] {
            let server = Server::builder(kind).arg("maxmemory-policy", policy).start();
            assert_eq!(server.log().contains(WARNING), warns, "{policy}");
        }
    }
}
